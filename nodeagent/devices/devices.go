// Package devices gives the GPUs and other devices of a node to its pods.
//
// A device is identified by its device files, because its names can change whenever its CDI file is written again. The
// record of who has it is a label of the container. So it lasts exactly as long as the container's access, also if
// checkpoints are lost. After a reboot, which may renumber devices, each pod gets its devices anew.
//
// Invariants:
//   - No two pods have the same device file.
//   - A running pod fails only if a device file has vanished. A missing or broken CDI file is no evidence of that.
package devices

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"tags.cncf.io/container-device-interface/specs-go"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// pollInterval is how often the devices are listed. A watch of the CDI files would miss a device file that vanishes.
const pollInterval = 5 * time.Second

// Device is something that one pod can have.
type Device struct {
	Name  string                  // with its kind, such as nvidia.com/gpu=GPU-8836a272
	Files []string                // device files of the node that belong to it alone
	Edits []*specs.ContainerEdits // for the container; devices share the pointers to those that they have in common
}

// Kind returns the part of the name before the equals sign.
func (d Device) Kind() string {
	kind, _, _ := strings.Cut(d.Name, "=")
	return kind
}

// Overlaps reports whether two devices have a file in common.
func (d Device) Overlaps(other Device) bool {
	return slices.ContainsFunc(d.Files, func(file string) bool { return slices.Contains(other.Files, file) })
}

// Source finds the devices of a node.
type Source interface {
	// List returns the usable devices, of which no two overlap. The error says why others are left out.
	List() ([]Device, error)
	// IsMissing reports whether it is certain that a device file does not exist.
	IsMissing(file string) bool
}

// Config of an Allocator.
type Config struct {
	Source  Source // nil: the node has no devices
	BootID  string
	Changed func()                    // is called when FillStatus has something new
	FailPod func(uid, message string) // is called until a pod whose device has vanished is released
	Log     hclog.Logger
}

// Allocator knows which pod has which devices. Use New.
type Allocator struct {
	cfg Config

	mu   sync.Mutex
	held map[string][]Device // by pod UID; nil until Restore
	report
}

// report is the part of the node's status that is about devices.
type report struct {
	counts  api.Devices
	failure string
}

// New returns an Allocator that has listed the devices once.
func New(cfg Config) *Allocator {
	a := &Allocator{cfg: cfg}
	a.refresh()

	return a
}

// Run follows the devices until ctx ends.
func (a *Allocator) Run(ctx context.Context) {
	for a.cfg.Source != nil && wait.SleepUntilTick(ctx, pollInterval) == nil {
		a.mu.Lock()
		a.refresh()
		a.mu.Unlock()
	}
}

// refresh returns the usable devices, counts them, and fails the pods that have lost one.
func (a *Allocator) refresh() []Device {
	if a.cfg.Source == nil {
		return nil
	}

	listed, err := a.cfg.Source.List()

	failure := ""
	if err != nil {
		failure = err.Error()
	}

	var counts api.Devices
	for _, d := range listed {
		counts = counts.Plus(1, api.Devices{d.Kind(): 1})
	}

	for uid, held := range a.held {
		for _, d := range held {
			if i := slices.IndexFunc(d.Files, a.cfg.Source.IsMissing); i >= 0 {
				a.cfg.FailPod(uid, "device "+d.Name+" has vanished: "+d.Files[i]+" does not exist")
			} else if !slices.ContainsFunc(listed, d.Overlaps) {
				// The servers still subtract its pod, and would otherwise take a free device for used.
				counts = counts.Plus(1, api.Devices{d.Kind(): 1})
			}
		}
	}

	if next := (report{counts: counts, failure: failure}); !reflect.DeepEqual(next, a.report) {
		a.report = next
		a.cfg.Log.Info("devices changed", "devices", counts.String(), "device_failure", failure)
		a.cfg.Changed()
	}

	return listed
}

// FillStatus sets the devices in the status of the node.
func (a *Allocator) FillStatus(status *api.NodeStatus) {
	a.mu.Lock()
	defer a.mu.Unlock()

	status.Devices = a.counts
	status.DeviceFailure = a.failure
}

// Restore learns from all containers of the node which devices they have. Only its first call has an effect.
func (a *Allocator) Restore(containers []runtime.Status) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.held != nil {
		return
	}

	a.held = map[string][]Device{}

	for _, c := range containers {
		if held := a.parseLabels(c.Labels); held != nil && c.State != runtime.Exited {
			a.held[c.Pod] = append(a.held[c.Pod], held...)
		}
	}
}

// A container has a label for each device. Its value has the boot ID and then the files, each on a line.
func (a *Allocator) formatLabel(d Device) string {
	return a.cfg.BootID + "\n" + strings.Join(d.Files, "\n")
}

// parseLabels returns the devices that a container has got since the boot.
func (a *Allocator) parseLabels(labels map[string]string) (held []Device) {
	for _, name := range runtime.ListDevices(labels) {
		if files, ok := strings.CutPrefix(labels[runtime.DeviceLabel+name], a.cfg.BootID+"\n"); ok {
			held = append(held, Device{Name: name, Files: strings.Split(files, "\n")})
		}
	}

	return held
}

// Assign adds free devices to a container before it is created. Its pod must have no other container that still uses
// some, and keeps them until Release. The error says why there are too few.
func (a *Allocator) Assign(c *runtime.Container, request api.Devices) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.held == nil {
		return errors.New("the container runtime has not listed its containers yet")
	}

	// While a container restarts, no other pod can take its devices, because the lock is held until it has them again.
	delete(a.held, c.Pod)

	listed := a.refresh()

	var chosen []Device

	found := api.Devices{}
	for _, d := range listed {
		if found[d.Kind()] < request[d.Kind()] && !a.isHeldByOther(c.Pod, d) {
			chosen = append(chosen, d)
			found[d.Kind()]++
		}
	}

	if kind := found.FindShortage(request); kind != "" {
		text := fmt.Sprintf("needs %d %s, and the node has %d, of which other pods have %d",
			request[kind], kind, a.counts[kind], a.counts[kind]-found[kind])

		return errors.New(strings.TrimSuffix(text+": "+a.failure, ": "))
	}

	a.held[c.Pod] = chosen

	for _, d := range chosen {
		c.Labels[runtime.DeviceLabel+d.Name] = a.formatLabel(d)

		for _, edits := range d.Edits {
			if !slices.Contains(c.Devices, edits) { // a common hook must run only once
				c.Devices = append(c.Devices, edits)
			}
		}
	}

	return nil
}

func (a *Allocator) isHeldByOther(uid string, d Device) bool {
	for other, held := range a.held {
		if other != uid && slices.ContainsFunc(held, d.Overlaps) {
			return true
		}
	}

	return false
}

// CanStart reports whether the devices of a created container belong to its pod. They do not if it is from before a
// reboot, or if the runtime has completed the request of a killed agent after Restore.
func (a *Allocator) CanStart(c runtime.Status) bool {
	a.mu.Lock()
	defer a.mu.Unlock()

	labelled := a.parseLabels(c.Labels)

	return len(labelled) > 0 && !slices.ContainsFunc(labelled, func(d Device) bool {
		return !slices.ContainsFunc(a.held[c.Pod], d.Overlaps) || a.isHeldByOther(c.Pod, d)
	})
}

// Release frees the devices of a pod that has no containers any more.
func (a *Allocator) Release(uid string) {
	a.mu.Lock()
	defer a.mu.Unlock()

	delete(a.held, uid)
}
