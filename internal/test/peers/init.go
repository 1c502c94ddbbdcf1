//go:build linux

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
)

// initCommand is the argument that makes this program the first process of a machine.
const initCommand = "init"

// bootConfig is the first message to the init process of a machine. Each further message is a daemon.
type bootConfig struct {
	Hostname string
	Dir      string // has the machine's own /var/lib and /var/log
	Cgroup   string
	// Sysctls are the settings of the whole kernel that a daemon would change, with the values that it wants.
	// The machine gets plain files in their place.
	Sysctls map[string]string
}

// daemon is a program that runs for as long as its machine.
type daemon struct {
	Path string
	Args []string
	Log  string
}

// runInit boots a machine, and starts the daemons that arrive on the standard input. It returns when
// the input or a daemon ends. The kernel then kills all processes of the machine.
func runInit() error {
	runtime.LockOSThread() // the daemons inherit the cgroup namespace of this thread

	input := json.NewDecoder(os.Stdin)

	var cfg bootConfig
	if err := input.Decode(&cfg); err != nil {
		return err
	}

	if err := cfg.boot(); err != nil {
		return err
	}

	// The parent process waits for this line.
	fmt.Println("booted")

	daemons := make(chan daemon)
	go func() {
		defer close(daemons)

		for {
			var next daemon
			if input.Decode(&next) != nil {
				return
			}

			daemons <- next
		}
	}()

	return supervise(daemons)
}

// supervise starts daemons and reaps all processes, such as the shims that have left their parents.
func supervise(daemons <-chan daemon) error {
	exits := make(chan os.Signal, 1)
	signal.Notify(exits, syscall.SIGCHLD)

	running := map[int]daemon{}

	for {
		select {
		case next, ok := <-daemons:
			if !ok {
				return nil
			}

			pid, err := next.start()
			if err != nil {
				return err
			}

			running[pid] = next
		case <-exits:
			for pid := reap(); pid > 0; pid = reap() {
				if ended, ok := running[pid]; ok {
					return fmt.Errorf("%s has ended: see %s", ended.Path, ended.Log)
				}
			}
		}
	}
}

// reap returns the ID of a child that has ended, or less than 1 if there is none.
func reap() int {
	pid, _ := unix.Wait4(-1, nil, unix.WNOHANG, nil)
	return pid
}

func (d daemon) start() (pid int, err error) {
	log, err := os.Create(d.Log)
	if err != nil {
		return 0, err
	}
	defer log.Close()

	cmd := exec.Command(d.Path, d.Args...)
	cmd.Stdout = log
	cmd.Stderr = log

	if err := cmd.Start(); err != nil {
		return 0, fmt.Errorf("%w; a machine cannot see files below /run, /var/lib and /var/log", err)
	}

	return cmd.Process.Pid, nil
}

func (cfg bootConfig) boot() error {
	// Make the mounts private first: until then, the changes below would also happen outside.
	if err := unix.Mount("", "/", "", unix.MS_PRIVATE|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("make the mounts private: %w", err)
	}

	if err := cfg.mountFileSystems(); err != nil {
		return fmt.Errorf("mount the file systems: %w", err)
	}

	if err := cfg.enterCgroups(); err != nil {
		return fmt.Errorf("enter the cgroup %s: %w", cfg.Cgroup, err)
	}

	if err := cfg.hideSysctls(); err != nil {
		return fmt.Errorf("hide the settings of the kernel: %w", err)
	}

	return errors.Join(
		unix.Mount("", "/", "", unix.MS_SHARED|unix.MS_REC, ""), // as under systemd
		unix.Sethostname([]byte(cfg.Hostname)),
		os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0),
	)
}

func (cfg bootConfig) mountFileSystems() error {
	// Without securityfs, no runtime loads an AppArmor profile into the kernel. The trailing slash selects only the
	// mounts below /run, which itself is covered by a tmpfs further down.
	if _, err := mounts.Unmount("/run/", "/sys/kernel/security"); err != nil {
		return err
	}

	for _, dir := range []string{"/var/lib", "/var/log"} {
		own := filepath.Join(cfg.Dir, dir)
		if err := os.MkdirAll(own, 0o755); err != nil {
			return err
		}

		if err := unix.Mount(own, dir, "", unix.MS_BIND, ""); err != nil {
			return err
		}
	}

	return errors.Join(
		unix.Mount("tmpfs", "/run", "tmpfs", 0, "mode=755"),
		unix.Unmount("/proc", unix.MNT_DETACH),
		unix.Mount("proc", "/proc", "proc", 0, ""),
	)
}

// enterCgroups makes the machine's cgroup the root of each hierarchy, so that a kubelet sees no pods of
// other machines. The daemons run in a child of it, as under systemd.
func (cfg bootConfig) enterCgroups() error {
	all, err := mounts.Below(cgroup.Root)
	if err != nil {
		return err
	}

	var hierarchies []string
	for _, mount := range all {
		if strings.HasPrefix(mount.FSType, "cgroup") {
			hierarchies = append(hierarchies, mount.Mountpoint)
		}
	}

	for _, hierarchy := range hierarchies {
		if err := enterCgroup(hierarchy, cfg.Cgroup); err != nil {
			return err
		}
	}

	// The cgroups just entered become the roots of the new namespace. The old mounts still show all cgroups of the
	// host, so they are replaced next.
	if err := unix.Unshare(unix.CLONE_NEWCGROUP); err != nil {
		return err
	}

	for _, hierarchy := range hierarchies {
		if err := replaceMount(hierarchy, filepath.Join(hierarchy, cfg.Cgroup)); err != nil {
			return err
		}

		if err := enterCgroup(hierarchy, "system.slice"); err != nil {
			return err
		}
	}

	return nil
}

// enterCgroup creates a child of a cgroup, and moves this process into it.
func enterCgroup(parent, name string) error {
	dir := filepath.Join(parent, name)
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}

	// In version 1, a new cpuset is empty and accepts no process. The read fails in all other hierarchies, which do not
	// have these files.
	for _, file := range []string{"cpuset.cpus", "cpuset.mems"} {
		inherited, err := os.ReadFile(filepath.Join(parent, file))
		if err != nil || cgroup.IsUnified(cgroup.Root) {
			continue
		}

		if err := os.WriteFile(filepath.Join(dir, file), inherited, 0); err != nil {
			return err
		}
	}

	// The ID 0 stands for the writing process.
	return os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte("0"), 0)
}

// replaceMount replaces the mount at point with one of its directories.
func replaceMount(point, dir string) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(tree)

	if err := unix.Unmount(point, unix.MNT_DETACH); err != nil {
		return err
	}

	return unix.MoveMount(tree, "", unix.AT_FDCWD, point, unix.MOVE_MOUNT_F_EMPTY_PATH)
}

func (cfg bootConfig) hideSysctls() error {
	for name, value := range cfg.Sysctls {
		file := filepath.Join(cfg.Dir, filepath.Base(name))
		if err := os.WriteFile(file, []byte(value+"\n"), 0o644); err != nil {
			return err
		}

		if err := unix.Mount(file, filepath.Join("/proc/sys", name), "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}

	return nil
}
