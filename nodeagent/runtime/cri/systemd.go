//go:build linux

package cri

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"

	systemd "github.com/coreos/go-systemd/v22/dbus"
	"github.com/godbus/dbus/v5"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/podgroup"
)

// Errors of systemd.
const (
	unitExists = "org.freedesktop.systemd1.UnitExists"
	noSuchUnit = "org.freedesktop.systemd1.NoSuchUnit"
)

// systemdDriver gives each pod a transient slice. It sets limits through systemd, which would overwrite the files
// of its cgroups at its next reload. systemd also translates them for cgroup version 1.
type systemdDriver struct {
	node       string // cgroup of the node
	podsMemory int64  // memory limit of all pods together, in bytes; 0: none
}

// toSlices returns the cgroup that systemd has in place of another one. For /clusterd/w-1 that is
// /clusterd.slice/clusterd-w_1.slice, because a dash separates the name of a slice from that of its parent.
func toSlices(group string) string {
	var names []string

	result := "/"

	for name := range strings.SplitSeq(strings.Trim(group, "/"), "/") {
		names = append(names, strings.ReplaceAll(name, "-", "_"))
		result = path.Join(result, strings.Join(names, "-")+".slice")
	}

	return result
}

// path returns the cgroup of all pods if pod is empty.
func (d systemdDriver) path(pod string) string { return toSlices(podgroup.Path(d.node, pod)) }
func (d systemdDriver) unit(pod string) string { return path.Base(d.path(pod)) }

// create starts the slices. runc would do that too, but then their properties would stay after their end.
func (d systemdDriver) create(ctx context.Context, pod string) error {
	properties := []systemd.Property{systemd.PropDescription("Pods of clusterd")}

	return callSystemd(ctx, func(conn *systemd.Conn) error {
		for _, unit := range []string{d.unit(""), d.unit(pod)} {
			_, err := conn.StartTransientUnitContext(ctx, unit, "replace", properties, nil)
			if err != nil && !isSystemdError(err, unitExists) {
				return fmt.Errorf("start %s: %w", unit, err)
			}
		}

		return nil
	})
}

// limit sets the limits of all pods together, of the container's pod, and of the container, whose cgroup is group.
func (d systemdDriver) limit(ctx context.Context, c *record, group string) error {
	processes, err := podgroup.ComputeProcesses()
	if err != nil {
		return err
	}

	return callSystemd(ctx, func(conn *systemd.Conn) error {
		for unit, properties := range d.listLimits(c, group, processes) {
			// true makes the properties last only until a reboot, like systemctl set-property --runtime.
			if err := conn.SetUnitPropertiesContext(ctx, unit, true, properties...); err != nil {
				return fmt.Errorf("set the limits of %s: %w", unit, err)
			}
		}

		return nil
	})
}

// listLimits returns the properties by unit. processes is the limit of all pods. Each memory limit also forbids swap,
// because pods would otherwise fill the swap space and stall the machine.
func (d systemdDriver) listLimits(c *record, group string, processes int64) map[string][]systemd.Property {
	limits := map[string][]systemd.Property{}
	set := func(unit, name string, value int64) {
		limits[unit] = append(limits[unit], systemd.Property{Name: name, Value: dbus.MakeVariant(uint64(value))})
	}

	set(d.unit(""), "CPUWeight", cgroup.Weight(podgroup.MilliCPU))
	set(d.unit(""), "TasksMax", processes)

	// A limit below the current use would make the kernel kill pods. A later start sets it.
	if d.podsMemory > 0 && !cgroup.UsesMore(cgroup.Root, d.path(""), d.podsMemory) {
		set(d.unit(""), "MemoryMax", d.podsMemory)
		set(d.unit(""), "MemorySwapMax", 0)
	}

	if c.PodCPU > 0 {
		set(d.unit(c.Pod), "CPUWeight", cgroup.Weight(c.PodCPU))
	}

	if c.PodMemory > 0 {
		set(d.unit(c.Pod), "MemoryMax", c.PodMemory)
		set(d.unit(c.Pod), "MemorySwapMax", 0)
	}

	if c.PIDLimit > 0 {
		below := strings.TrimPrefix(group, d.path(c.Pod)+"/")
		scope, _, _ := strings.Cut(below, "/") // crun has another cgroup inside

		set(scope, "TasksMax", c.PIDLimit)
	}

	return limits
}

func (d systemdDriver) remove(ctx context.Context, pod string) error {
	return removeSlice(ctx, d.path(pod))
}

// RemoveSlices removes the slices that systemd has for a node without pods. node is a cgroup as in Config.
func RemoveSlices(ctx context.Context, node string) error {
	for group := toSlices(node); group != "/"; group = path.Dir(group) {
		if err := removeSlice(ctx, group); err != nil {
			return err
		}

		if cgroup.HasChildren(cgroup.Root, path.Dir(group)) { // such as those of another node
			break
		}
	}

	return nil
}

// removeSlice stops the slice of a cgroup with all units below it, if it exists.
func removeSlice(ctx context.Context, group string) error {
	if len(cgroup.FindDirs(cgroup.Root, group)) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	unit := path.Base(group)

	err := callSystemd(ctx, func(conn *systemd.Conn) error {
		done := make(chan string, 1)
		if _, err := conn.StopUnitContext(ctx, unit, "replace", done); err != nil {
			return err
		}

		select {
		case <-done:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
	if err != nil && !isSystemdError(err, noSuchUnit) {
		return fmt.Errorf("stop %s: %w", unit, err)
	}

	_, err = cgroup.Remove(cgroup.Root, group) // version 1 has hierarchies that only runc uses

	return err
}

// callSystemd uses a new connection to the private socket of systemd, so it needs no bus and survives a restart.
func callSystemd(ctx context.Context, call func(*systemd.Conn) error) error {
	conn, err := systemd.NewSystemdConnectionContext(ctx)
	if err != nil {
		return fmt.Errorf("connect to systemd, which is the cgroup driver of the runtime: %w", err)
	}
	defer conn.Close()

	return call(conn)
}

func isSystemdError(err error, name string) bool {
	failure, ok := errors.AsType[dbus.Error](err)
	return ok && failure.Name == name
}
