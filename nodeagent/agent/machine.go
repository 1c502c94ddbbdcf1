package agent

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
)

// maxPods is the number of pods per node. The node's /24 subnet then has spare addresses,
// so that the address of a removed pod is not reused immediately.
const maxPods = 220

// Machine returns the status of this machine as a node. cpu and memory are what pods may
// reserve, as an amount ("2", "500m", "4Gi") or as a share of the machine ("33%").
func Machine(cpu, memory string) (api.NodeStatus, error) {
	bytes, _, err := ReadMemory()
	if err != nil {
		return api.NodeStatus{}, err
	}

	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return api.NodeStatus{}, fmt.Errorf("read the boot ID: %w", err)
	}

	milli := int64(runtime.NumCPU()) * 1000

	allocatableCPU, err := ParseShare("--allocatable-cpu", cpu, milli, api.ParseCPU)
	if err != nil {
		return api.NodeStatus{}, err
	}

	allocatableMemory, err := ParseShare("--allocatable-memory", memory, bytes, api.ParseMemory)
	if err != nil {
		return api.NodeStatus{}, err
	}

	return api.NodeStatus{
		Capacity:    resources(milli, bytes),
		Allocatable: resources(allocatableCPU, allocatableMemory),
		Version:     daemon.Version(),
		OS:          runtime.GOOS,
		Arch:        runtime.GOARCH,
		BootID:      strings.TrimSpace(string(boot)),
	}, nil
}

func resources(milli, bytes int64) api.Resources {
	cpu := fmt.Sprintf("%dm", milli)
	if milli%1000 == 0 {
		cpu = strconv.FormatInt(milli/1000, 10)
	}

	return api.Resources{CPU: api.CPU(cpu), Memory: api.Memory(fmt.Sprintf("%dMi", bytes>>20)), Pods: maxPods}
}

// ParseShare returns an amount, or the given percentage of all.
func ParseShare(flag, text string, all int64, parse func(string) (int64, error)) (int64, error) {
	if percent, ok := strings.CutSuffix(text, "%"); ok {
		// ParseFloat accepts "NaN". The range check is negated so that it refuses that, too.
		p, err := strconv.ParseFloat(percent, 64)
		if err != nil || !(p > 0 && p <= 100) {
			return 0, fmt.Errorf("%s must be more than 0%% and at most 100%%, got %q", flag, text)
		}

		return int64(float64(all) * p / 100), nil
	}

	n, err := parse(text)
	if err != nil {
		return 0, fmt.Errorf("%s: %w, or a percentage such as \"33%%\"", flag, err)
	}

	if n > all {
		return 0, fmt.Errorf("%s %q exceeds what the machine has", flag, text)
	}

	return n, nil
}

// ReadMemory returns the bytes of memory that the machine has, and those that it could give to programs now.
func ReadMemory() (total, available int64, err error) {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, 0, fmt.Errorf("read the size of the memory: %w", err)
	}

	info, err := proc.Meminfo()
	if err != nil {
		return 0, 0, fmt.Errorf("read the size of the memory: %w", err)
	}

	if info.MemTotalBytes == nil {
		return 0, 0, errors.New("/proc/meminfo has no line MemTotal")
	}

	return int64(*info.MemTotalBytes), int64(api.Deref(info.MemAvailableBytes)), nil
}
