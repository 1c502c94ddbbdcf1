package main

import (
	"errors"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/csitest"
)

// startNFS exports a directory with the kernel's NFS server. Its programs are only unpacked, because their
// installation takes minutes here, and would leave services to the later steps.
//
//nolint:misspell // exportfs is a program
const startNFS = `set -e
mkdir -p /opt/nfs/root /var/lib/nfs/v4recovery
for package in /opt/nfs/{nfs-,lib[enwt]}*.deb; do dpkg-deb --extract "$package" /opt/nfs/root; done
touch /var/lib/nfs/etab
install -d -m 777 /srv/export
modprobe -a nfsd nfsv4 loop
mountpoint -q /proc/fs/nfsd || mount -t nfsd nfsd /proc/fs/nfsd
export PATH=$PATH:/opt/nfs/root/usr/sbin LD_LIBRARY_PATH=/opt/nfs/root/usr/lib/$(uname -m)-linux-gnu
exportfs -i -o rw,root_squash,no_subtree_check '*:/srv/export'
systemd-run --unit mountd -E LD_LIBRARY_PATH rpc.mountd --foreground --no-nfs-version 3
rpc.nfsd --no-nfs-version 3 --grace-time 10 2`

const stopNFS = "echo 0 >/proc/fs/nfsd/threads && systemctl stop mountd"

// installDriver puts the driver and its tools into /srv/csi. The set command gives CopyTools its arguments.
const installDriver = `mkdir -p /srv/csi && mv csi-driver /srv/csi && cd /srv/csi
set mkfs.ext4 resize2fs
` + csitest.CopyTools

// These are the prefixes of commands for the namespace of this step, and for the pod with its volumes.
const (
	inCSI    = "clusterd -n csi "
	inWriter = "timeout 300 " + inCSI + "exec app/writer -- "
)

// testCSI uses what other test machines may lack: NFS, and the growth of a mounted ext4. It needs only the step
// install.
func (s *suite) testCSI() error {
	if err := s.startDriver(); err != nil {
		return err
	}

	writer := shell("trap exit TERM; sleep infinity & wait")
	writer.Security = &api.Security{User: "1234:1234"}
	writer.Mounts = map[string]api.Mount{
		"/disk":    {Volume: "disk"},
		"/files":   {Volume: "files"},
		"/uploads": {Volume: "files", Path: "uploads"},
	}

	onExport := map[string]string{"nfs": "10.0.0.1:/srv/export"}

	err := errors.Join(
		s.putDriverVolume("disk", "64Mi", api.WritersPod, nil),
		s.putDriverVolume("files", "64Mi", api.WritersCluster, onExport),
		s.putApp("csi", "writer", api.AppSpec{PodTemplate: api.PodTemplate{Container: writer}}),
	)
	if err != nil {
		return err
	}

	if !s.check("a pod gets an NFS volume and a disk", s.runs("csi", "writer")) {
		return errors.New("the other checks need the pod")
	}

	s.check("its user writes to both",
		s.succeeds(inWriter+"sh -ec 'for dir in disk files uploads; do echo kept >/$dir/first; done'"))
	s.checkNow("the export squashes root, and has the files",
		s.prints("cd /srv/export/clusterd-* && stat -c %U . && cat first uploads/first", "nobody\nkept\nkept")())

	// The test driver numbers its loop devices from 100000, above any that a container may have got at its start.
	s.checkNow("the disk is a new device with ext4",
		s.succeeds(inWriter+"cat /proc/mounts | grep -E '^/dev/loop[0-9]{6} /disk ext4'")())

	// The file in the container shows that the pod was not replaced, which would get a new mount.
	s.checkNow("the driver restarts", s.succeeds(inWriter+"touch /dev/shm/same && "+inCSI+"restart app/driver")())
	s.checkNow("the same pod still writes to the export",
		s.prints(inWriter+"sh -c 'test -e /dev/shm/same && echo later >/files/second' && cat /srv/export/*/second",
			"later")())

	if err := s.putDriverVolume("disk", "256Mi", api.WritersPod, nil); err != nil {
		return err
	}

	s.check("the disk grows while it is mounted", s.prints(inWriter+
		`sh -c 'test -e /dev/shm/same && [ $(($(stat -fc "%b * %S" /disk) >> 20)) -gt 200 ] && cat /disk/first'`,
		"kept"))

	_, err = s.run("set -e\nfor object in app/writer volume/disk volume/files app/driver; do " +
		inCSI + "delete $object; done\n" + stopNFS)

	return err
}

// startDriver starts the NFS server and the test driver. Like a driver in the guide, that declares neither devices
// nor a network.
func (s *suite) startDriver() error {
	if err := s.uploadBuild("csi-driver", "./internal/test/csitest/csi-driver", "build"); err != nil {
		return err
	}

	for _, script := range []string{startNFS, installDriver} {
		if _, err := s.run(script); err != nil {
			return err
		}
	}

	s.check("the node gets the image", s.succeeds("clusterd image load -A /mnt/nginx.tar"))

	namespace := &api.Namespace{Meta: api.Meta{Name: "csi"}}
	namespace.Spec.Allow = &api.Allow{
		Privileged:     new(true),
		Drivers:        []string{"test"},
		DriverSettings: []string{"test"},
		HostPaths:      []string{"/srv/csi"},
	}

	secret := &api.Secret{Meta: api.Meta{Namespace: "csi", Name: "driver"}}
	secret.Spec.Data = map[string]string{"password": csitest.Password}

	driver := api.AppSpec{PerNode: new(true)}
	driver.Container = shell("PATH=/host LD_LIBRARY_PATH=/host exec /host/csi-driver /host/volumes")
	driver.Security = &api.Security{Privileged: new(true), User: "0"}
	driver.Mounts = map[string]api.Mount{"/host": {Host: "/srv/csi"}}
	driver.Driver = &api.Driver{Name: "test", Secret: "driver"}

	return errors.Join(
		put(s, api.Namespaces, namespace),
		put(s, api.Secrets, secret),
		s.putApp("csi", "driver", driver),
	)
}

func (s *suite) putDriverVolume(name string, size api.Memory, writers string, parameters map[string]string) error {
	return put(s, api.Volumes, &api.Volume{
		Meta: api.Meta{Namespace: "csi", Name: name},
		Spec: api.VolumeSpec{
			Size:               size,
			Writers:            writers,
			Driver:             &api.VolumeDriver{Name: "test", Parameters: parameters},
			DeletionProtection: new(false),
		},
	})
}
