package pod

import (
	"net"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/probe"
)

func TestOneOpenPortIsEnough(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	const invalid = 0 // nobody can listen there

	w := &worker{cfg: &Config{Prober: probe.Dialer{}}}
	check := func(ports ...int) error {
		target := probe.Target{IP: "127.0.0.1"}
		return w.checkPorts(t.Context(), &api.Pod{}, target, ports, *plan.CheckOf(nil, plan.CheckPorts))
	}

	if err := check(invalid, listener.Addr().(*net.TCPAddr).Port); err != nil {
		t.Errorf("with an open port: got %v, want success", err)
	}

	if check(invalid) == nil {
		t.Error("without an open port: got success, want an error")
	}
}
