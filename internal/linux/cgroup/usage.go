package cgroup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// ReadUsage returns the usage and the limits of a process's cgroups, and the traffic of its
// network namespace.
func ReadUsage(pid int) (runtime.Usage, error) {
	groups, err := readGroups(pid)
	if err != nil {
		return runtime.Usage{}, err
	}

	u, err := readUsage(Root, groups)
	if err != nil {
		return u, err
	}

	u.Network, err = readNetwork(pid)

	return u, err
}

// readUsage returns the usage of cgroups by controller. They are mounted at root.
func readUsage(root string, groups map[string]string) (u runtime.Usage, err error) {
	unified := filepath.Join(root, groups[""])
	if dir, ok := groups["cpu"]; ok {
		err = readCPU1(&u, filepath.Join(root, "cpu", dir), filepath.Join(root, "cpuacct", groups["cpuacct"]))
	} else {
		err = readCPU2(&u, unified)
	}

	if err != nil {
		return u, err
	}

	if dir, ok := groups["memory"]; ok {
		err = readMemory1(&u, filepath.Join(root, "memory", dir))
	} else {
		err = readMemory2(&u, unified)
	}

	if err != nil {
		return u, err
	}

	if dir, ok := groups["blkio"]; ok {
		u.Disks, err = readDisks1(filepath.Join(root, "blkio", dir))
	} else {
		u.Disks, err = readDisks2(filepath.Join(unified, "io.stat"))
	}

	if errors.Is(err, fs.ErrNotExist) {
		return u, nil // nothing needs this controller, so it may be off
	}

	return u, err
}

func readCPU1(u *runtime.Usage, cpu, cpuacct string) error {
	used, err := readNumber(filepath.Join(cpuacct, "cpuacct.usage"))
	if err != nil {
		return err
	}

	stat, err := readFields(filepath.Join(cpu, "cpu.stat"))
	if err != nil {
		return err
	}

	u.CPU = time.Duration(used)

	u.Periods = stat["nr_periods"]
	u.ThrottledPeriods = stat["nr_throttled"]
	u.Throttled = time.Duration(stat["throttled_time"])
	if u.CPUQuota, err = readNumber(filepath.Join(cpu, "cpu.cfs_quota_us")); err != nil {
		return err
	}

	u.CPUQuota = max(0, u.CPUQuota) // -1: no limit
	u.CPUPeriod, err = readNumber(filepath.Join(cpu, "cpu.cfs_period_us"))

	return err
}

func readCPU2(u *runtime.Usage, dir string) error {
	stat, err := readFields(filepath.Join(dir, "cpu.stat"))
	if err != nil {
		return err
	}

	u.CPU = time.Duration(stat["usage_usec"]) * time.Microsecond
	u.Periods = stat["nr_periods"]
	u.ThrottledPeriods = stat["nr_throttled"]
	u.Throttled = time.Duration(stat["throttled_usec"]) * time.Microsecond

	b, err := os.ReadFile(filepath.Join(dir, "cpu.max")) // such as "50000 100000", or "max 100000"
	if err != nil {
		return err
	}

	quota, period, _ := strings.Cut(strings.TrimSpace(string(b)), " ")
	if quota != "max" {
		if u.CPUQuota, err = strconv.ParseInt(quota, 10, 64); err != nil {
			return err
		}
	}

	u.CPUPeriod, err = strconv.ParseInt(period, 10, 64)

	return err
}

// noLimit1 is the least value with which version 1 reports that there is no memory limit.
const noLimit1 = 1 << 60

func readMemory1(u *runtime.Usage, dir string) error {
	stat, err := readFields(filepath.Join(dir, "memory.stat"))
	if err != nil {
		return err
	}

	if u.MemoryUsage, err = readNumber(filepath.Join(dir, "memory.usage_in_bytes")); err != nil {
		return err
	}

	u.Memory = max(0, u.MemoryUsage-stat["total_inactive_file"])

	u.RSS = stat["total_rss"]
	u.PageCache = stat["total_cache"]
	u.Swap = stat["total_swap"]
	if u.MemoryLimit, err = readNumber(filepath.Join(dir, "memory.limit_in_bytes")); u.MemoryLimit >= noLimit1 {
		u.MemoryLimit = 0
	}

	return err
}

func readMemory2(u *runtime.Usage, dir string) error {
	stat, err := readFields(filepath.Join(dir, "memory.stat"))
	if err != nil {
		return err
	}

	if u.MemoryUsage, err = readNumber(filepath.Join(dir, "memory.current")); err != nil {
		return err
	}

	u.Memory = max(0, u.MemoryUsage-stat["inactive_file"])
	u.RSS = stat["anon"]
	u.PageCache = stat["file"]

	u.Swap, err = readNumber(filepath.Join(dir, "memory.swap.current"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // a kernel without swap
		return err
	}

	u.MemoryLimit, err = readLimit(filepath.Join(dir, "memory.max"))

	return err
}

// readDisks1 reads lines such as "8:0 Read 4096".
func readDisks1(dir string) ([]runtime.DiskIO, error) {
	var disks []runtime.DiskIO
	for _, file := range []struct {
		name        string
		read, write func(*runtime.DiskIO) *int64
	}{
		{
			"blkio.throttle.io_serviced",
			func(d *runtime.DiskIO) *int64 { return &d.Reads },
			func(d *runtime.DiskIO) *int64 { return &d.Writes },
		},
		{
			"blkio.throttle.io_service_bytes",
			func(d *runtime.DiskIO) *int64 { return &d.ReadBytes },
			func(d *runtime.DiskIO) *int64 { return &d.WrittenBytes },
		},
	} {
		b, err := os.ReadFile(filepath.Join(dir, file.name))
		if err != nil {
			return nil, err
		}

		for line := range strings.Lines(string(b)) {
			f := strings.Fields(line)
			if len(f) != 3 || f[1] != "Read" && f[1] != "Write" {
				continue
			}

			to := file.read
			if f[1] == "Write" {
				to = file.write
			}

			if *to(diskOf(&disks, f[0])), err = strconv.ParseInt(f[2], 10, 64); err != nil {
				return nil, fmt.Errorf("%s: %w", file.name, err)
			}
		}
	}

	return disks, nil
}

// readDisks2 reads lines such as "8:0 rbytes=4096 wbytes=0 rios=1 wios=0 dbytes=0 dios=0".
func readDisks2(path string) ([]runtime.DiskIO, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	var disks []runtime.DiskIO
	for line := range strings.Lines(string(b)) {
		number, fields, _ := strings.Cut(strings.TrimSpace(line), " ")
		if fields == "" {
			continue
		}

		d := diskOf(&disks, number)

		counters := map[string]*int64{
			"rios":   &d.Reads,
			"wios":   &d.Writes,
			"rbytes": &d.ReadBytes,
			"wbytes": &d.WrittenBytes,
		}
		for field := range strings.FieldsSeq(fields) {
			name, value, _ := strings.Cut(field, "=")
			if to := counters[name]; to != nil {
				if *to, err = strconv.ParseInt(value, 10, 64); err != nil {
					return nil, fmt.Errorf("%s: %w", path, err)
				}
			}
		}
	}

	return disks, nil
}

// diskOf returns the disk with a device number such as 8:0, and adds it if necessary. Without a
// name in sysfs, the number is the name.
func diskOf(disks *[]runtime.DiskIO, number string) *runtime.DiskIO {
	device := number
	if target, err := os.Readlink("/sys/dev/block/" + number); err == nil {
		device = "/dev/" + filepath.Base(target)
	}

	for i := range *disks {
		if (*disks)[i].Device == device {
			return &(*disks)[i]
		}
	}

	*disks = append(*disks, runtime.DiskIO{Device: device})

	return &(*disks)[len(*disks)-1]
}

// readNetwork returns the traffic of a process's network namespace, or nil if that is the
// namespace of the node.
func readNetwork(pid int) ([]runtime.Interface, error) {
	namespace, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", pid))
	if err != nil {
		return nil, err
	}

	if node, err := os.Readlink("/proc/self/ns/net"); err != nil || node == namespace {
		return nil, err
	}

	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/dev", pid))
	if err != nil {
		return nil, err
	}

	return parseInterfaces(string(b))
}

// parseInterfaces parses /proc/net/dev. It leaves out the loopback interface.
func parseInterfaces(text string) (all []runtime.Interface, err error) {
	for line := range strings.Lines(text) {
		name, rest, ok := strings.Cut(strings.TrimSpace(line), ":")
		if !ok || name == "lo" {
			continue
		}

		i := runtime.Interface{Name: name}
		f := strings.Fields(rest)
		if len(f) < 12 {
			return nil, fmt.Errorf("interface %s has %d fields, want 16", name, len(f))
		}

		for at, to := range map[int]*int64{
			0:  &i.Received.Bytes,
			1:  &i.Received.Packets,
			2:  &i.Received.Errors,
			3:  &i.Received.Dropped,
			8:  &i.Sent.Bytes,
			9:  &i.Sent.Packets,
			10: &i.Sent.Errors,
			11: &i.Sent.Dropped,
		} {
			if *to, err = strconv.ParseInt(f[at], 10, 64); err != nil {
				return nil, fmt.Errorf("interface %s: %w", name, err)
			}
		}

		all = append(all, i)
	}

	return all, nil
}
