package api

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/lazyregexp"
)

// File is a file in a container.
type File struct {
	Content string `json:"content,omitempty" doc:"Text of the file."`
	Config  string `json:"config,omitempty" doc:"Takes the text of the file from a config. Give the config and key, such as web/nginx.conf, or clusterd_config.web.refs[\"nginx.conf\"]."`
	Secret  string `json:"secret,omitempty" doc:"Takes the contents of the file from a secret. Give the secret and key, such as tls/key, or clusterd_secret.tls.refs[\"key\"]. The file is in memory (tmpfs). The node also keeps an encrypted copy on its disk, to start the pod after a reboot. The encryption key is on the same disk."`
	Mode    string `json:"mode,omitempty" doc:"Permissions in octal. Defaults to 0444. A file from a secret defaults to 0400 if security.user names a user other than root. Set 0400 for programs that refuse a key file that others can read, such as ssh."`
}

// Mount is a directory in a container: a volume, scratch space, a path of the host, or a config, a secret or both.
type Mount struct {
	Volume    string `json:"volume,omitempty" doc:"Name of a volume. If size is set, each ordinal of the stateful app gets a separate volume, named <volume>-<ordinal>."`
	Size      Memory `json:"size,omitempty" doc:"Only for stateful apps: creates a volume of this size for each ordinal, such as 10Gi."`
	Path      string `json:"path,omitempty" doc:"Only with volume: subdirectory of the volume to mount, such as uploads/images. It is created if it is missing. The path must not contain a symbolic link. Default: the whole volume."`
	FromImage *bool  `json:"from_image,omitempty" doc:"Only with volume: fills an empty directory from the image, as Docker does for a new volume. It copies the files that the image has at the mount point, with their owners. This happens once, before the pod first starts. A directory that already has files is left alone. Default: false."`
	Scratch   Memory `json:"scratch,omitempty" doc:"Mounts an empty temporary directory of this size, such as 1Gi. The directory is deleted with the pod. Containers of a pod share the directory if they mount it at the same path."`
	Name      string `json:"name,omitempty" doc:"Only with scratch: a name with which the containers of a pod share one directory at different paths. By default, they share it only if they mount it at the same path."`
	Host      string `json:"host,omitempty" doc:"Mounts a directory or regular file of the node, given as an absolute path. The namespace must allow the path in allow.host_paths. A writable mount counts as data: the app stays on its node, and an old pod stops before a new pod starts. The path must not contain a symbolic link, but you can mount /etc/localtime and similar links read-only."`
	Writers   string `json:"writers,omitempty" doc:"Only with host: who may write to the directory at the same time. pod: only one pod, which protects databases. node: any number of pods, apps and jobs on the node. A job needs this setting only beside an app, and a per_node app never. Default: pod." enum:"pod,node"`
	Config    string `json:"config,omitempty" doc:"Mounts a config as a read-only directory with one file for each key. Give the config's name, or clusterd_config.NAME.ref. The directory hides what the image has at that path. An entry in files with the same path as a key replaces that key's file."`
	Secret    string `json:"secret,omitempty" doc:"Mounts a secret as a read-only directory with one file for each key. Give the secret's name, or clusterd_secret.NAME.ref. The files are in memory (tmpfs), and the node keeps an encrypted copy on its disk. You can also set config in the same mount, if the two have different keys."`
	InMemory  *bool  `json:"in_memory,omitempty" doc:"Only with scratch: keeps the directory in memory (tmpfs). The files count towards the memory limit of the container that writes them. After that container has ended, they count towards the pod's limit. A reboot of the node deletes the files. Default: false."`
	ReadOnly  *bool  `json:"read_only,omitempty" doc:"The container cannot write to the mount. Default: false."`
	Owner     string `json:"owner,omitempty" doc:"Owner of the mounted directory, as user or user:group, such as 999:999. Names are looked up in the image. The owner is set at each start of the container, but the files inside keep their owners. Defaults to the container's user, until somebody changes the directory's owner or mode. If several containers of the pod write to the mount, the default is the main container's user. A volume with several writers has no default."`
	Mode      string `json:"mode,omitempty" doc:"Permissions of the mounted directory in octal, such as 0700. They are set at each start of the container. New directories have 0777, so that containers with different users can share them. With config or secret, this sets the permissions of the files instead, and the default is the same as for mode in files."`
}

// IsContent reports whether the mount has the keys of a config or secret, and is therefore no storage.
func (m Mount) IsContent() bool { return m.Config != "" || m.Secret != "" }

var (
	// contentRE matches <name> and <name>@<version>.
	contentRE = lazyregexp.New(`^[a-z]([a-z0-9-]{0,61}[a-z0-9])?(@[0-9a-f]{16})?$`)
	keyRE     = lazyregexp.New(`^[A-Za-z0-9._/-]{1,253}$`)
)

// IsValidKey reports whether a config or secret can have the key. A key is also a path below a mount.
func IsValidKey(key string) bool { return keyRE.MatchString(key) && fs.ValidPath(key) && key != "." }

// isKeyReference reports whether ref is <name>/<key> or <name>/<key>@<version>.
func isKeyReference(ref string) bool {
	_, key, _ := ContentKey(ref)
	return IsValidKey(key) && contentRE.MatchString(strings.Replace(ref, "/"+key, "", 1))
}

// checkKeyReference requires a reference to a key of a secret, or else of a config. The error never quotes ref.
func checkKeyReference(ref string, isSecret bool) error {
	switch {
	case isKeyReference(ref):
		return nil
	case isSecret:
		return newReferenceError("an element of its refs, or its name and a key, such as db/url")
	}

	return errors.New("is not valid: use an element of a config's refs, or its name and a key, such as web/nginx.conf")
}

// ContentKey splits a reference to a key of a config or secret, such as db/url or
// db/url@4f1c09a7d2e6b835, or to all its keys, such as db@4f1c09a7d2e6b835. The parts that it lacks are empty.
func ContentKey(ref string) (name, key, version string) {
	ref, version, _ = strings.Cut(ref, "@")
	name, key, _ = strings.Cut(ref, "/")

	return name, key, version
}

// FormatContentKey returns the reference to one version of a key of a config or secret.
func FormatContentKey(name, key, version string) string { return name + "/" + key + "@" + version }

var (
	modeRE    = lazyregexp.New(`^0?[0-7]{3}$`)
	dirModeRE = lazyregexp.New(`^0?[0-7]?[0-7]{3}$`) // also with setgid and the sticky bit
)

// validateFiles returns the violations below the field files.
func (c Container) validateFiles() error {
	var errs Errors
	for _, target := range sortedKeys(c.Files) {
		at := keyPath(target)
		errs.Add(at, checkContainerPath(target))
		errs.Add(at, c.Files[target].validate())

		if _, dup := c.Mounts[target]; dup {
			errs.Addf(at, "mounts uses the same path: change one of them")
		}

		for _, file := range c.listFilesAbove(target) {
			errs.Addf(at, "files also has %s, which therefore cannot be a directory: change one of the paths", file)
		}
	}

	return errs.Err()
}

func (f File) validate() error {
	var errs Errors
	if f.Config != "" {
		errs.Add("config", checkKeyReference(f.Config, false))
	}

	if f.Secret != "" {
		errs.Add("secret", checkKeyReference(f.Secret, true))
	}

	if countSet(f.Content, f.Config, f.Secret) > 1 { // with none of them, the file is empty
		errs.Addf("", "set only one of content, config and secret")
	}

	errs.Add("mode", checkFileMode(f.Mode))

	return errs.Err()
}

func checkFileMode(mode string) error {
	if mode != "" && !modeRE.MatchString(mode) {
		return fmt.Errorf("%q is not valid: use three octal digits, such as 0644", mode)
	}

	return nil
}

// EffectiveMode returns the mode of the file. Without one, only its owner may read a secret.
func (f File) EffectiveMode() string {
	if f.Secret != "" {
		return cmp.Or(f.Mode, "0400")
	}

	return cmp.Or(f.Mode, "0444")
}

// validateMounts returns the violations below the field mounts.
func (c Container) validateMounts() error {
	var errs Errors
	for _, target := range sortedKeys(c.Mounts) {
		at := keyPath(target)
		errs.Add(at, checkContainerPath(target))

		for _, file := range c.listFilesAbove(target) {
			errs.Addf(at, "files has %s, which therefore cannot be a directory: change one of the paths", file)
		}

		errs.Add(at, c.Mounts[target].validate())
	}

	return errs.Err()
}

func (m Mount) validate() error {
	var errs Errors
	if countSet(m.Volume, string(m.Scratch), m.Host, m.Config+m.Secret) != 1 {
		errs.Addf("", "set exactly one of volume, scratch, host, config and secret, or both config and secret")
	}

	if m.Volume != "" {
		errs.Add("volume", CheckName(m.Volume))
	}

	errs.Add("scratch", checkSize(m.Scratch))
	errs.Add("size", checkSize(m.Size))

	if m.Size != "" && m.Volume == "" {
		errs.Addf("size", "requires volume, which names the volumes")
	}

	if m.Host != "" {
		errs.Add("host", checkHostPath(m.Host))
	}

	errs.Add("writers", checkOneOf(m.Writers, WritersPod, WritersNode))

	if m.Writers != "" && m.Host == "" {
		errs.Addf("writers", "requires host: to share a volume, set writers in the volume")
	}

	if Deref(m.InMemory) && m.Scratch == "" {
		errs.Addf("in_memory", "requires scratch, which sets the size")
	}

	errs.Add("name", m.checkScratchName())
	errs.Add("path", m.checkPath())
	errs.Add("from_image", m.checkFromImage())

	if m.IsContent() {
		errs.Add("", m.checkContent())
	} else {
		errs.Add("", m.checkOwner())
	}

	return errs.Err()
}

// checkContent checks the mount of a config or secret.
func (m Mount) checkContent() error {
	var errs Errors
	if m.Config != "" && !contentRE.MatchString(m.Config) {
		errs.Addf("config", "is not valid: use the name of a config, or files for a single key")
	}

	if m.Secret != "" && !contentRE.MatchString(m.Secret) {
		errs.Add("secret", newReferenceError("its ref or its name, or files for a single key"))
	}

	if m.ReadOnly != nil && !*m.ReadOnly {
		errs.Addf("read_only", "cannot be false, because configs and secrets are read-only: remove it")
	}

	if m.Owner != "" {
		errs.Addf("owner", "cannot be set for a config or secret, whose files belong to the user of the container: "+
			"for other users, set mode")
	}

	errs.Add("mode", checkFileMode(m.Mode))

	return errs.Err()
}

func (m Mount) checkScratchName() error {
	switch {
	case m.Name == "":
		return nil
	case m.Scratch == "":
		return errors.New("requires scratch, which sets the size")
	}

	return CheckName(m.Name)
}

// Limits of Mount.Path in bytes. That of a name is the kernel's.
const (
	maxMountPath = 1024
	maxFileName  = 255
)

func (m Mount) checkPath() error {
	longest := slices.MaxFunc(strings.Split(m.Path, "/"), func(a, b string) int { return len(a) - len(b) })

	switch {
	case m.Path == "":
		return nil
	case m.Volume == "":
		return errors.New("requires volume")
	case !fs.ValidPath(m.Path) || m.Path == "." || strings.ContainsFunc(m.Path, unicode.IsControl):
		return errors.New("is not valid: use a relative path without . and .., such as uploads/images")
	case len(m.Path) > maxMountPath || len(longest) > maxFileName:
		return fmt.Errorf("must have at most %d bytes, and %d in each name, got %d and %d",
			maxMountPath, maxFileName, len(m.Path), len(longest))
	}

	return nil
}

func (m Mount) checkFromImage() error {
	switch {
	case !Deref(m.FromImage):
		return nil
	case m.Volume == "":
		return errors.New("requires volume")
	case Deref(m.ReadOnly):
		return errors.New("cannot be set for a read-only mount, because it writes to the volume: remove one of them")
	}

	return nil
}

// checkOwner checks the owner and the mode.
func (m Mount) checkOwner() error {
	var errs Errors
	for _, f := range []struct{ name, value string }{{"owner", m.Owner}, {"mode", m.Mode}} {
		switch {
		case f.value == "":
		case m.Host != "":
			errs.Addf(f.name,
				"cannot be set for a directory of the node: change the directory on the node, or use a volume")
		case Deref(m.ReadOnly):
			errs.Addf(f.name,
				"cannot be set for a read-only mount: remove read_only, or set %s where the volume is mounted writable",
				f.name)
		}
	}

	if m.Owner != "" {
		errs.Add("owner", checkUser(m.Owner))
	}

	// The mode 000 is refused, because Permissions could not tell it from no mode.
	isValidMode := dirModeRE.MatchString(m.Mode) && m.Permissions() != 0
	if m.Mode != "" && !isValidMode {
		errs.Addf("mode", "%q is not valid: use octal digits, such as 0700", m.Mode)
	}

	return errs.Err()
}

// Permissions returns the mode as a number, or 0 if it is not set.
func (m Mount) Permissions() uint32 {
	n, err := strconv.ParseUint(m.Mode, 8, 32)
	if err != nil {
		return 0
	}

	return uint32(n)
}

// kernelPaths are the paths of the kernel's file systems, and of the devices without which no container
// starts. Unlike below /proc and /sys, other paths below /dev are allowed, such as /dev/shm.
var kernelPaths = []string{"/proc", "/sys", "/dev", "/dev/null", "/dev/ptmx", "/dev/pts"}

// listFilesAbove returns the files of the container whose paths are directories above target.
func (c Container) listFilesAbove(target string) (files []string) {
	for dir := cutLastName(target); dir != ""; dir = cutLastName(dir) {
		if _, isFile := c.Files[dir]; isFile {
			files = append(files, dir)
		}
	}

	return files
}

// CanMount reports whether the container may have a mount at a path.
func (c Container) CanMount(target string) bool {
	_, isFile := c.Files[target]
	return !isFile && checkContainerPath(target) == nil && len(c.listFilesAbove(target)) == 0
}

// cutLastName returns the directory of a clean path, or "" at the top. path.Dir would clean the whole path again
// at each call, which is slow for deep paths.
func cutLastName(p string) string { return p[:max(0, strings.LastIndexByte(p, '/'))] }

// checkContainerPath accepts clean absolute paths outside the kernel's file systems.
func checkContainerPath(p string) error {
	switch {
	case !path.IsAbs(p) || path.Clean(p) != p || p == "/":
		return fmt.Errorf("%q is not valid: use an absolute path without . and .., such as /etc/web/web.conf", p)
	case slices.Contains(kernelPaths, p) || strings.HasPrefix(p, "/proc/") || strings.HasPrefix(p, "/sys/"):
		return fmt.Errorf("%s is reserved for the kernel: choose another path", p)
	}

	return nil
}

// checkHostPath accepts clean absolute paths.
func checkHostPath(p string) error {
	if !path.IsAbs(p) || path.Clean(p) != p {
		return fmt.Errorf("%q is not valid: use an absolute path without . and .., such as /var/log", p)
	}

	return nil
}

const minSize = 1 << 20

func checkSize(m Memory) error {
	if m == "" {
		return nil
	}

	n, err := ParseMemory(string(m))
	if err == nil && n < minSize {
		return fmt.Errorf("must be at least 1Mi, got %s", m)
	}

	return err
}

// setDefaultModes sets the modes of the container's files and of its mounts of secrets, in place.
//
// The files belong to the user who starts the container. Many programs start as root and read them as another user,
// so secrets are readable by all, as in Docker and Kubernetes. With a declared other user they stay private, as
// PostgreSQL and ssh demand of keys. The mode is stored, and not chosen by the node, so that an existing object keeps
// the one that it has (decision 1).
func (c Container) setDefaultModes() {
	const readable = "0444"

	user := Deref(c.Security).User
	mayLeaveRoot := user == "" || IsRootUser(user)

	for target, f := range c.Files {
		if mayLeaveRoot {
			f.Mode = cmp.Or(f.Mode, readable)
		}

		f.Mode = f.EffectiveMode()
		c.Files[target] = f
	}

	for target, m := range c.Mounts {
		if m.Secret != "" && mayLeaveRoot {
			m.Mode = cmp.Or(m.Mode, readable)
			c.Mounts[target] = m
		}
	}
}
