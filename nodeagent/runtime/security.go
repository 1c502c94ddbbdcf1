package runtime

import "slices"

// DefaultCapabilities are the capabilities of a container that declares none.
var DefaultCapabilities = []string{
	"AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "NET_BIND_SERVICE", "SETFCAP", "SETGID",
	"SETPCAP", "SETUID", "SYS_CHROOT",
}

// BoundingSet returns the capabilities that the processes of an unprivileged container can have at most.
func (s Security) BoundingSet() []string {
	// Only root could use the others. Kubernetes' Pod Security level "restricted" requires that they are dropped.
	if s.ForbidsRoot {
		return s.Ambient
	}

	if s.Capabilities == nil {
		return DefaultCapabilities
	}

	return s.Capabilities
}

// CanGainPrivileges reports whether programs may gain privileges, for example by setuid.
func (s Security) CanGainPrivileges() bool { return s.NewRights && !s.ForbidsRoot }

// RootOptions returns the mount options of a container's root file system. The device cgroup allows some
// devices of the node, such as its console, so nodev must disable the device files of an image. Unlike
// no-new-privileges alone, nosuid makes the kernel ignore file capabilities. Otherwise they would let a user become
// root, and the kernel would refuse to run a ping whose file asks for NET_RAW.
func (s Security) RootOptions() []string {
	switch {
	case s.Privileged:
		return nil
	case s.CanGainPrivileges():
		return []string{"nodev"}
	default:
		return []string{"nodev", "nosuid"}
	}
}

// CheckUser returns a *SettingError if root is forbidden, and a container with this user is root or can become it.
func (s Security) CheckUser(uid uint32) error {
	const orAllow = ", or ask an administrator to set allow.root = true"

	switch {
	case !s.ForbidsRoot:
		return nil
	case uid == 0:
		return &SettingError{
			Field:   "security.user",
			Message: "the container would run as root, which allow.root of the namespace forbids",
			Advice:  "set security.user to a user whose ID is not 0, such as 10001" + orAllow,
		}
	case slices.Contains(s.Ambient, "SETUID"):
		return &SettingError{
			Field:   "security.add",
			Message: "with SETUID the container could become root, which allow.root of the namespace forbids",
			Advice:  "remove SETUID" + orAllow,
		}
	}

	return nil
}
