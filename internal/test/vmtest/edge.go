package main

import "fmt"

// edgePID is the ID of the edge's process in a script.
const edgePID = "$(pgrep -x nodeagent-edge)"

// curlRoute returns a command that requests the route of the first app at an address.
func curlRoute(address string) string {
	return fmt.Sprintf("curl -fsS -m 60 --cacert route-ca.crt --resolve 'hello.test:443:%s' https://hello.test/",
		address)
}

// requestRoute is like curlRoute, for a client outside the cluster.
func requestRoute(address string) string { return outside + curlRoute(address) }

func (s *suite) checkEdgeIsConfined() {
	s.check("the edge has no privileges",
		s.prints("cat /proc/"+edgePID+"/status", "Uid:\t65080\t65080\t65080", "CapPrm:\t0000000000000000"))
	s.check("the edge sees no files", s.succeeds("cd /proc/"+edgePID+"/root && ! ls -A | grep ."))
	s.check("the edge has its own cgroup with a memory limit",
		s.succeeds("cd /sys/fs/cgroup/clusterd/s1/edge && grep -x "+edgePID+" cgroup.procs && grep -v max memory.max"))
	s.check("the edge has a share beside all pods",
		s.succeeds("grep -x 100 /sys/fs/cgroup/clusterd/s1/edge/cpu.weight"))
}

// keepsServing calls do, and checks that all requests to a route succeed meanwhile.
func (s *suite) keepsServing(what string, do func() error) error {
	s.check("the route answers before "+what, s.prints(curlRoute("10.0.0.1"), answer))

	// Each request has a new connection. A new process for each would take most of the emulated CPU.
	loop := curlRoute("10.0.0.1") + `'?[1-3600]' --rate 1/s --http1.1 -H Connection:close --no-sessionid ` +
		`-o /dev/null -w '%{stderr}%{http_code}\n' 2>requests.log`

	// The client gets the CPU weight of the daemons. With less, it can starve for longer than a TLS handshake may take.
	const unit = "--unit requests --collect --same-dir -p RuntimeMaxSec=1h -p CPUWeight=1000"

	start := fmt.Sprintf("systemd-run %s sh -c %q", unit, loop)
	if _, err := s.run(start); err != nil {
		return err
	}

	err := do()
	s.check("one edge runs the installed program after "+what,
		s.succeeds("test /proc/"+edgePID+"/exe -ef /usr/bin/nodeagent"))
	s.checkNow("no request is lost during "+what,
		s.succeeds("systemctl stop requests && grep -cx 200 requests.log && ! grep -vx 200 requests.log")())

	return err
}

// watchEdgeAtShutdown returns a check for the time after the next reboot: the edge has ended before
// the network. Otherwise its clients would hang, and the shutdown would wait for them.
func (s *suite) watchEdgeAtShutdown() (func() error, error) {
	_, err := s.run(`rm -f edges && systemd-run --remain-after-exit --same-dir ` +
		`-p Before=nodeagent.service -p After=network.target ` +
		`-p 'ExecStop=sh -c "pgrep -cx nodeagent-edge >edges"' true`)

	return s.prints("cat edges", "0"), err
}
