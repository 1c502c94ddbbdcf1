package main

import (
	"errors"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// startSecondNode starts the node w2 in a network namespace of the machine.
const startSecondNode = `set -e
ip netns add w2 && ip link add w2 up type veth peer eth0 netns w2
ip address add 198.19.0.1/24 dev w2
ip -n w2 -batch - <<END
link set lo up
link set eth0 up
address add 198.19.0.2/24 dev eth0
route add default via 198.19.0.1
END
clusterd token create --role node >w2.token
cat >w2.hcl <<END
name       = "w2"
server     = "10.0.0.1:7443"
address    = "198.19.0.2"
token_file = "/root/w2.token"
data_dir   = "/var/lib/w2"
run_dir    = "/run/w2"
writable_layers_size = "256Mi"
END
systemd-run --unit w2 -p Delegate=yes -p KillMode=process -p CPUWeight=1000 \
	nsenter --net=/run/netns/w2 nodeagent run --config /root/w2.hcl`

const removeSecondNode = `set -e
nodeagent leave --run-dir /run/w2
nsenter --net=/run/netns/w2 nodeagent clean --config w2.hcl
ip link delete w2 && ip netns delete w2
rm -r /var/lib/w2
clusterd delete node/w2`

// inStorage is the prefix of commands for the namespace of this step.
const inStorage = "clusterd -n storage "

// testTracking runs the tests of change tracking, whose eBPF program Debian's kernel must accept and never skip,
// and those of direct I/O and power cuts.
func (s *suite) testTracking() error {
	// An installation would also bring Python.
	if _, err := s.run(`for package in /opt/xfs/{xfsprogs,libinih,liburcu}*.deb; do
	dpkg-deb --fsys-tarfile "$package" | tar --extract --keep-directory-symlink -C / || exit
done`); err != nil {
		return err
	}

	return s.runTests("volume",
		"TestShadowUnderWrites",
		"TestShadowAfterAccidents",
		"TestShadowCostsWhatTheDataCosts",
		"TestDetachedProgramRaisesAlarm",
		"TestLargeRequestIsMarked",
		"TestFreezeEndsWhileAgentHangs",
		"TestSealedCopyEqualsImage",
		"TestKindsOfDisks",
		"TestSettlingKeepsDiscardsOff",
		"TestCommitsSurvivePowerCuts",
		"TestPowerCutsLoseUnflushedCommits",
	)
}

// testStorage backs up, restores and moves the volume of an app that keeps writing.
func (s *suite) testStorage() error {
	if err := s.startCounter(); err != nil {
		return err
	}

	s.check("a volume is backed up while it is written", s.prints(inStorage+"volume backup counter", "has the backup"))
	s.checkNow("the node tracks changes", s.checkNodeTracksChanges())
	s.check("stock restic reads the backup",
		s.prints("RESTIC_PASSWORD=vmtest restic --no-cache -r /srv/backups/storage/counter dump latest /first", "kept"))
	s.check("the backup passes a restore test", s.succeeds(inStorage+"volume test-restore counter"))

	if _, err := s.run(startSecondNode); err != nil {
		return err
	}

	if !s.check("a second node joins", s.succeeds("clusterd get node/w2 | grep -w ready")) {
		return errors.New("a move needs a second node")
	}

	s.check("it gets the image", s.succeeds("clusterd image load -A /mnt/nginx.tar"))

	// Declaring the node w2 requests the move. The volume has no backups (nil) from here on.
	if err := s.putCounterVolume("w2", nil); err != nil {
		return err
	}

	// An emulated machine is too slow for short rounds.
	s.check("the volume moves", s.succeeds(inStorage+"volume move counter --now"))
	s.check("the previous node removes its file",
		s.succeeds("! grep -r counter /var/lib/clusterd/agent/volumes/*/*.json"))
	s.check("its pod follows", s.prints(inStorage+"get pods -o wide | grep running", "w2"))
	s.check("no line is lost or doubled", s.succeeds(
		inStorage+`exec app/counter -- cat /data/lines | awk '$1 != NR { exit 1 } END { exit NR < 10 }'`))
	s.check("the first file is there", s.prints(inStorage+"exec app/counter -- cat /data/first", "kept"))

	_, err := s.run("set -e\n" + inStorage + "delete app/counter\n" + inStorage + "delete volume/counter\n" +
		removeSecondNode)

	return err
}

// startCounter starts an app that appends the numbers of its lines to a file of a volume with backups.
func (s *suite) startCounter() error {
	if _, err := s.run("mkdir -p /srv/backups && clusterd image load -A /mnt/nginx.tar"); err != nil {
		return err
	}

	namespace := &api.Namespace{Meta: api.Meta{Name: "storage"}}
	namespace.Spec.Allow = &api.Allow{HostPaths: []string{"/srv/backups"}}

	secret := &api.Secret{Meta: api.Meta{Namespace: "storage", Name: "backup"}}
	secret.Spec.Data = map[string]string{"RESTIC_PASSWORD": "vmtest"}

	counter := shell(`cd /data; touch lines; n=$(wc -l <lines); [ "$n" -gt 0 ] || echo kept >first
trap exit TERM; while :; do n=$((n + 1)); echo $n >>lines; sleep 1; done`)
	counter.Mounts = map[string]api.Mount{"/data": {Volume: "counter"}}

	err := errors.Join(
		put(s, api.Namespaces, namespace),
		put(s, api.Secrets, secret),
		s.putCounterVolume(
			"s1",
			&api.Backup{To: "/srv/backups", Secret: api.SecretRef{Name: "backup"}, Schedule: "@yearly"},
		),
		s.putApp("storage", "counter", api.AppSpec{PodTemplate: api.PodTemplate{Container: counter}}),
	)
	if err != nil {
		return err
	}

	s.check("an app writes to a volume", s.prints(inStorage+"exec app/counter -- cat /data/first", "kept"))

	return nil
}

func (s *suite) putCounterVolume(node string, backup *api.Backup) error {
	return put(s, api.Volumes, &api.Volume{
		Meta: api.Meta{Namespace: "storage", Name: "counter"},
		Spec: api.VolumeSpec{
			Size:               "32Mi",
			Node:               node,
			Backup:             backup,
			DeletionProtection: new(false),
		},
	})
}

func (s *suite) checkNodeTracksChanges() error {
	node, err := client.Of(s.cluster, api.Nodes).Get(s.ctx, "", "s1")
	if err != nil {
		return err
	}

	if problem, lacks := node.Status.Lacks[api.CapabilityChangeTracking]; lacks {
		return errors.New(problem)
	}

	return nil
}
