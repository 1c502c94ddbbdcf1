package pod

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Contents provides the values of the configs and secrets that pods use.
type Contents interface {
	// Get returns all values that a pod uses. It fetches those that the node does not have.
	Get(ctx context.Context, p *api.Pod) (content.Values, error)
	// Cached returns the values that the node already has.
	Cached(p *api.Pod) content.Values
	// SaveIdentity keeps the latest identity tokens of a pod, so that it can start after a reboot without a server.
	SaveIdentity(uid string, identity api.PodIdentity) error
	// LoadIdentity returns the saved identity tokens of a pod, if there are any.
	LoadIdentity(uid string) api.PodIdentity
	// Remove deletes the values of a pod from the node.
	Remove(uid string) error
}

// errInvalidReference is the error of a container that refers to a key which its config or
// secret does not have, uses binary data as text, mounts keys that cannot be in one directory, or has references
// that insert too much text.
// Versions never change, so a retry cannot help.
var errInvalidReference = errors.New("invalid reference")

// Files writes the files that are mounted into containers: those in /etc that name the
// pod and its resolver, and those of configs, secrets and the pod's spec.
// A nil *Files writes nothing, and the containers get no mounts for these files.
type Files struct {
	Dir    string                           // has a directory per pod
	Memory string                           // likewise, in memory, for secrets
	Disk   content.Disk                     // of Dir
	Hosts  func(hostname, ip string) string // returns the generated lines of /etc/hosts
	Resolv func(namespace string) string    // returns /etc/resolv.conf

	NodeHosts string // path of the node's /etc/hosts, for pods on its network
	Tmpfs     Tmpfs  // limits the files that containers can write. Nil: they have no limit
}

// writeContent writes one declared file of a container and returns its path. Files of
// secrets are in memory.
func (f *Files) writeContent(uid, name string, file api.File, contents []byte) (path string, err error) {
	if f == nil {
		return "", nil
	}

	dir := f.findContentDir(uid, file.Secret != "")

	mode, err := parseMode(file)
	if err != nil {
		return "", err
	}

	// The directory keeps the users of the node out, whatever mode the file has. runc opens the file as root.
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}

	// Not replaced but overwritten: a running container may have the file itself mounted.
	path = filepath.Join(dir, name)
	if err := os.WriteFile(path, contents, 0o600); err != nil {
		return "", err
	}

	return path, os.Chmod(path, mode)
}

// findContentDir returns the directory for the files of a pod's configs, or that in memory for those of its secrets.
func (f *Files) findContentDir(uid string, isSecret bool) string {
	if isSecret {
		return filepath.Join(f.Memory, uid)
	}

	return filepath.Join(f.Dir, uid, "files")
}

func parseMode(file api.File) (os.FileMode, error) {
	mode, err := strconv.ParseUint(file.EffectiveMode(), 8, 32)
	return os.FileMode(mode), err
}

func (f *Files) remove(uid string) error {
	if f == nil {
		return nil
	}

	err := os.RemoveAll(filepath.Join(f.Dir, uid))
	if f.Tmpfs != nil {
		err = errors.Join(err, f.Tmpfs.Unmount(f.findSystemDir(uid)))
	}

	if f.Memory != "" { // otherwise the path would be relative to the working directory
		err = errors.Join(err, os.RemoveAll(filepath.Join(f.Memory, uid)))
	}

	return err
}

// loadContents returns the values of configs and secrets that a container needs. It fails if the pod's files exceed
// their size budget, or the disk has no room for them. spare is the container's share of the unused budget, in bytes.
// It limits the text that references to environment variables may insert.
func (w *worker) loadContents(ctx context.Context, s plan.Step) (values content.Values, spare int, err error) {
	containers := w.pod.Spec.All()
	spec := containers[s.Container]
	mountsContent := slices.ContainsFunc(slices.Collect(maps.Values(spec.Mounts)), api.Mount.IsContent)
	needsValues := mountsContent || len(spec.Secrets)+len(spec.Configs)+len(spec.Files) > 0

	if needsValues && w.cfg.Contents != nil {
		values, err = w.cfg.Contents.Get(ctx, &w.pod)
		if err != nil {
			return nil, 0, err
		}
	}

	use, err := values.CheckBudget(&w.pod)
	if err != nil {
		return nil, 0, err
	}

	// A restart overwrites the same files, so it must also work on a full disk.
	if needsValues && s.Attempt == 0 {
		err = api.Deref(w.cfg.Files).Disk.CheckRoom(use.Bytes)
	}

	return values, int(use.Budget-use.Bytes) / len(containers), err
}

// writeContents returns the environment variables that a container has from configs and secrets, and all its
// mounts, for which it writes the files. others are those of drivers and identities.
func (w *worker) writeContents(
	name string, values content.Values, others []runtime.Mount,
) (env map[string]string, mounts []runtime.Mount, err error) {
	spec := w.pod.Spec.All()[name]

	env = map[string]string{}
	if err := addVariables(env, values, content.KindConfig, spec.Configs); err != nil {
		return nil, nil, err
	}

	if err := addVariables(env, values, content.KindSecret, spec.Secrets); err != nil {
		return nil, nil, err
	}

	files, err := w.writeDeclaredFiles(name, spec.Files, values)
	if err != nil {
		return nil, nil, err
	}

	system, err := w.cfg.Files.writeSystemFiles(&w.pod, name, w.observed.IP, values)
	if err != nil {
		return nil, nil, err
	}

	mounts = slices.Concat(w.mountsOf(name), others, system, files)

	// prepareDirectories changes mounts in place: it sets the sources of configs and secrets.
	return env, mounts, w.prepareDirectories(name, values, mounts)
}

// addVariables adds the values of configs or secrets to env. refs has the references by variable.
func addVariables(env map[string]string, values content.Values, kind string, refs map[string]string) error {
	for _, variable := range slices.Sorted(maps.Keys(refs)) {
		value, err := lookupValue(values, kind, refs[variable])
		if err != nil {
			return err
		}

		if value.Binary != nil {
			return fmt.Errorf("%w: %s %s has binary data, which %s cannot have: use it in files",
				errInvalidReference, kind, refs[variable], variable)
		}

		env[variable] = value.Text
	}

	return nil
}

// lookupValue returns the value of a config or secret that a reference names.
func lookupValue(values content.Values, kind, ref string) (content.Value, error) {
	name, key, _ := api.ContentKey(ref)

	value, ok := values[kind+"/"+name][key]
	if !ok {
		return value, fmt.Errorf("%w: %s %s has no key %s", errInvalidReference, kind, name, key)
	}

	return value, nil
}

// lookupFileValue returns what a declared file contains.
func lookupFileValue(values content.Values, file api.File) (content.Value, error) {
	switch {
	case file.Secret != "":
		return lookupValue(values, content.KindSecret, file.Secret)
	case file.Config != "":
		return lookupValue(values, content.KindConfig, file.Config)
	}

	return content.Value{Text: file.Content}, nil
}

// writeDeclaredFiles writes the files that a container declares, and returns their mounts.
func (w *worker) writeDeclaredFiles(
	container string, files map[string]api.File, values content.Values,
) (mounts []runtime.Mount, err error) {
	for i, path := range slices.Sorted(maps.Keys(files)) {
		if path == hostsPath {
			continue // writeSystemFiles adds it to the generated lines
		}

		value, err := lookupFileValue(values, files[path])
		if err != nil {
			return nil, err
		}

		name := container + "-" + strconv.Itoa(i)

		source, err := w.cfg.Files.writeContent(w.pod.Meta.UID, name, files[path], value.Bytes())
		if err != nil {
			return nil, fmt.Errorf("write file %s: %w", path, err)
		}

		if source != "" { // a nil Files has written nothing
			mounts = append(mounts, runtime.Mount{Source: source, Target: path, ReadOnly: true, Owned: true})
		}
	}

	return mounts, nil
}

// mountsOf returns the declared mounts of a container. Those of configs and secrets have no source yet. Outer
// directories come before those inside them.
func (w *worker) mountsOf(container string) (out []runtime.Mount) {
	mounts := w.pod.Spec.All()[container].Mounts
	for _, target := range slices.Sorted(maps.Keys(mounts)) {
		m := mounts[target]
		source := m.Source(target)

		// Follow lets the container see later mounts below a host directory. KeepsIDs is for file systems without
		// idmapped mounts. Owned makes the container's user the owner.
		mount := runtime.Mount{
			Source:   w.mounted[source],
			Target:   target,
			ReadOnly: api.Deref(m.ReadOnly) || m.IsContent(),
			Follow:   m.Host != "",
			KeepsIDs: w.keepsIDs(m.Volume),
			Private:  m.IsContent() || isUnwrittenScratch(w.pod.Spec.PodTemplate, source),
			Owned:    m.IsContent(),
		}
		if m.Host == "" && !mount.ReadOnly {
			mount.Owner = m.Owner
			mount.Mode = findMountMode(w.pod.Spec.PodTemplate, source)

			// Among several apps, the one that starts first would become the owner.
			isShared := slices.Contains(w.pod.Spec.SharedVolumes, m.Volume)
			mount.Owned = !isShared && ownsMount(w.pod.Spec.PodTemplate, container, source)
		}

		out = append(out, mount)
	}

	return out
}

// isUnwrittenScratch reports whether a source is scratch space that all containers mount read-only.
// No container can put a symbolic link there, which is what runtime.Mount.Private requires.
func isUnwrittenScratch(t api.PodTemplate, source string) bool {
	isScratch, isWritten := false, false

	t.EachMount(func(_, target string, m api.Mount) {
		if m.Scratch != "" && m.Source(target) == source {
			isScratch = true
			isWritten = isWritten || !api.Deref(m.ReadOnly)
		}
	})

	return isScratch && !isWritten
}

// Choices of fullMounts. A host directory may be a network file system that hangs, so it is not polled.
const withHostDirs, withoutHostDirs = true, false

// fullMounts returns the mount points of a container that have no space left. It does not query the file system of
// a volume with a storage driver, which may hang.
func (w *worker) fullMounts(container string, includesHostDirs bool) (targets []string) {
	declared := w.pod.Spec.All()[container].Mounts

	for _, m := range w.mountsOf(container) {
		isFull := false

		switch d := declared[m.Target]; {
		case m.ReadOnly || m.Source == "":
		case w.hasDriver(d.Volume):
			isFull = w.cfg.Drivers.IsFull(w.pod.Spec.VolumeIDs[d.Volume])
		case d.Host == "" || includesHostDirs:
			isFull = w.cfg.Storage.IsFull(cmp.Or(d.Host, m.Source))
		}

		if isFull {
			targets = append(targets, m.Target)
		}
	}

	return targets
}

// findMountMode returns the permissions that the containers of the pod declare for the storage, or 0.
func findMountMode(t api.PodTemplate, source string) (mode uint32) {
	t.EachMount(func(_, target string, m api.Mount) {
		if m.Source(target) == source {
			mode = cmp.Or(mode, m.Permissions())
		}
	})

	return mode
}

// ownsMount reports whether the user of a container becomes the owner of storage that has no declared owner. The owner
// is the user of the first container that can write to it, in this order: main container, sidecars, init containers. So
// the owner does not depend on which container starts first.
func ownsMount(t api.PodTemplate, container, source string) bool {
	all := t.All()
	owner := ""
	sidecars := slices.Sorted(maps.Keys(t.Sidecars))

	for _, name := range slices.Concat([]string{api.MainContainer}, sidecars, t.InitNames()) {
		for target, m := range all[name].Mounts {
			switch {
			case m.Source(target) != source || api.Deref(m.ReadOnly): // this mount cannot write to the storage
			case m.Owner != "" || m.Host != "":
				return false // a declared owner wins, and a directory of the host keeps the owner that it has
			case owner == "":
				owner = name
			}
		}
	}

	if owner == container {
		return true
	}

	return owner != "" && haveSameUser(all[owner], all[container])
}

// haveSameUser reports whether two containers certainly have the same user and group. Their images can
// have different numbers for a name, and different groups for a user.
func haveSameUser(a, b api.Container) bool {
	user := api.Deref(a.Security).User
	if user != api.Deref(b.Security).User {
		return false
	}

	// Only uid:gid, such as 999:999, means the same in every image.
	isNumeric := strings.Trim(user, "0123456789") == ":"

	return isNumeric || a.Image == b.Image
}
