package pod

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// System files are those that every container gets, and that images expect to be writable, as in Docker and
// Kubernetes. They are on a small tmpfs of the pod, whose pages count towards the memory of the container that writes
// them. Containers have only the files mounted, so they cannot put links into the directory. The agent never reads a
// file that a container has had, whatever that has made of it.

const hostsPath = "/etc/hosts"

// Tmpfs mounts file systems in memory. Both methods are idempotent.
type Tmpfs interface {
	Mount(dir string, bytes int64) error
	Unmount(dir string) error
}

// systemFile is the initial state of a system file.
type systemFile struct {
	target   string
	text     string
	mode     fs.FileMode
	readOnly bool

	// isOfPod means that all containers share the file, which keeps their changes: an init container or a VPN sidecar
	// may set the resolver for the others. Otherwise each start of a container gets a new file, so that the lines of
	// its entrypoint do not pile up.
	isOfPod bool
}

func (f *Files) findSystemDir(uid string) string { return filepath.Join(f.Memory, uid, "system") }

// writeSystemFiles writes the system files for a start of a container, and returns their mounts.
func (f *Files) writeSystemFiles(p *api.Pod, container, ip string, values content.Values) ([]runtime.Mount, error) {
	if f == nil {
		return nil, nil
	}

	files, err := f.listSystemFiles(p, container, ip, values)
	if err != nil {
		return nil, err
	}

	// The parent keeps the users of the node out.
	dir := f.findSystemDir(p.Meta.UID)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}

	if f.Tmpfs != nil {
		if err := f.Tmpfs.Mount(dir, p.Spec.FileBudget()); err != nil {
			return nil, err
		}
	}

	var mounts []runtime.Mount

	for _, file := range files {
		source, err := file.write(dir, container)

		// This is the pod's own doing, and must not be reported as a full disk of the node.
		if errors.Is(err, syscall.ENOSPC) {
			return nil, &runtime.SettingError{
				Field: file.target,
				Message: fmt.Sprintf("does not fit into the %s that the pod has for its /etc/hosts, /etc/hostname, "+
					"/etc/resolv.conf and /dev/termination-log", api.Size(p.Spec.FileBudget())),
				Advice: "write less to these files, and restart the pod",
			}
		}

		if err != nil {
			return nil, fmt.Errorf("write %s: %w", file.target, err)
		}

		mounts = append(mounts, runtime.Mount{Source: source, Target: file.target, ReadOnly: file.readOnly})
	}

	return mounts, nil
}

// listSystemFiles returns the system files of a container, without those that its own files and mounts replace.
func (f *Files) listSystemFiles(p *api.Pod, container, ip string, values content.Values) ([]systemFile, error) {
	spec := p.Spec.All()[container]
	readOnly := api.Deref(api.Deref(spec.Security).ReadOnlyRoot)
	hostname := p.Spec.ChooseHostname(p.Meta.Name)

	hosts, err := f.renderHosts(p, ip)
	if err != nil {
		return nil, err
	}

	declared, err := lookupFileValue(values, spec.Files[hostsPath])
	if err != nil {
		return nil, err
	}

	declaredMode, err := parseMode(spec.Files[hostsPath])
	if err != nil {
		return nil, err
	}

	hosts += endLine(textfile.Normalize(declared.Bytes())) // a byte order mark would hide the first host

	all := []systemFile{
		{target: hostsPath, text: hosts, mode: declaredMode | 0o644, readOnly: readOnly},
		{target: "/etc/hostname", text: hostname + "\n", mode: 0o644, readOnly: readOnly, isOfPod: true},
		{target: "/etc/resolv.conf", text: f.Resolv(p.Meta.Namespace), mode: 0o644, readOnly: readOnly, isOfPod: true},
	}

	// A driver has the node's own /dev, where the mount point would stay behind.
	if !p.Spec.Driver.ServesNode() {
		all = append(all, systemFile{target: "/dev/termination-log", mode: 0o666})
	}

	return slices.DeleteFunc(all, func(file systemFile) bool {
		_, isMount := spec.Mounts[file.target]
		_, isFile := spec.Files[file.target]

		return isMount || (isFile && file.target != hostsPath)
	}), nil
}

// renderHosts returns the lines of /etc/hosts that a pod does not declare.
func (f *Files) renderHosts(p *api.Pod, ip string) (string, error) {
	name := p.Spec.ChooseHostname(p.Meta.Name)
	if p.Spec.Ordinal != nil && p.Spec.Hostname == "" {
		name = api.OrdinalDNSName(p.Meta.Namespace, p.Spec.App, name) // what hostname -f prints
	}

	hosts := f.Hosts(name, ip)
	if !api.Deref(p.Spec.HostNetwork) {
		return hosts, nil
	}

	ofNode, err := os.ReadFile(f.NodeHosts)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("read the hosts of the node: %w", err)
	}

	return hosts + endLine(string(ofNode)), nil
}

// endLine ends the last line of a text, so that the next one can be appended.
func endLine(text string) string {
	if text == "" || strings.HasSuffix(text, "\n") {
		return text
	}

	return text + "\n"
}

// write creates the file in dir, unless the pod has it already, and returns its path.
func (s systemFile) write(dir, container string) (path string, err error) {
	path = filepath.Join(dir, filepath.Base(s.target))

	if s.isOfPod {
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			return path, err
		}
	} else {
		path += "-" + container

		// The previous run may have filled the file system with this file.
		if err := os.RemoveAll(path); err != nil {
			return "", err
		}
	}

	// An agent that dies here must not leave half a file, which the next one would keep.
	if err := atomicfile.WritePublic(path, []byte(s.text)); err != nil {
		return "", err
	}

	return path, os.Chmod(path, s.mode)
}
