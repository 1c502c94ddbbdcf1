package fake

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// devices are the devices of the simulated node.
var devices = []string{"/dev/fuse", "/dev/kvm", "/dev/net/tun"}

// checkSecurity returns why a container cannot have these privileges, or "".
func checkSecurity(s runtime.Security, i Image) string {
	name, _, _ := strings.Cut(s.User, ":")
	_, err := strconv.Atoi(name)
	isName := err != nil && name != ""

	// A fake image that lists no users has all of them.
	if isName && len(i.Users) > 0 && !slices.Contains(i.Users, name) {
		return fmt.Sprintf("user %s is not in the image's /etc/passwd or /etc/group", s.User)
	}

	for _, d := range s.Devices {
		if !slices.Contains(devices, d) {
			return "the node has no device " + d
		}
	}

	return ""
}

// tryAccess simulates a step of a container's script that depends on its privileges, and returns what the step prints.
// A write, open or fork that succeeds returns "".
func (c *container) tryAccess(verb, value string) string {
	s := c.spec.Security
	switch verb {
	case "id":
		user, group, _ := strings.Cut(s.User, ":")
		return fmt.Sprintf("%d:%d", number(user), number(group))
	case "rights":
		return rights(s)
	case "write":
		if c.isReadOnly(value) {
			return "open " + value + ": read-only file system"
		}
	case "open":
		if !s.Privileged && !slices.Contains(s.Devices, value) {
			return "open " + value + ": no such file or directory"
		}
	case "fork":
		// The process that forks counts against the limit, too.
		if n := int64(number(value)); c.spec.PIDLimit > 0 && n >= c.spec.PIDLimit {
			return "fork/exec: resource temporarily unavailable"
		}
	}

	return ""
}

// number returns 0 for names. The only user name here is root.
func number(s string) int {
	n, _ := strconv.Atoi(s)
	return n
}

// isReadOnly reports whether the container cannot write to a path.
func (c *container) isReadOnly(path string) bool {
	longest := ""
	isReadOnly := c.spec.Security.ReadOnlyRoot
	for _, m := range c.spec.Mounts {
		isInside := path == m.Target || strings.HasPrefix(path, m.Target+"/")
		if isInside && len(m.Target) > len(longest) {
			longest = m.Target
			isReadOnly = m.ReadOnly
		}
	}

	return isReadOnly
}

// capabilityNames are the capabilities of the kernel, ordered by bit.
var capabilityNames = strings.Fields(`
	CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE NET_BIND_SERVICE
	NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT
	SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP
	MAC_OVERRIDE MAC_ADMIN SYSLOG WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE
`)

func bits(capabilities []string) (b uint64) {
	for _, c := range capabilities {
		if i := slices.Index(capabilityNames, c); i >= 0 {
			b |= 1 << i
		}
	}

	return b
}

// rights returns capabilities and restrictions in the form of /proc/self/status.
func rights(s runtime.Security) string {
	effective := bits(s.BoundingSet())
	ambient := uint64(0)
	noNewPrivileges := 1
	seccomp := 2 // SECCOMP_MODE_FILTER

	if user, _, _ := strings.Cut(s.User, ":"); number(user) != 0 {
		ambient = bits(s.Ambient)
		effective = ambient
	}

	if s.Privileged {
		effective = bits(capabilityNames)
	}

	if s.CanGainPrivileges() {
		noNewPrivileges = 0
	}

	if s.Unconfined || s.Privileged {
		seccomp = 0
	}

	return fmt.Sprintf("%x %x %d %d", effective, ambient, noNewPrivileges, seccomp)
}
