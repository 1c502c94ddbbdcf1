//go:build linux

package main

import (
	"fmt"
	"math"
	"runtime"
	"time"

	"github.com/prometheus/procfs"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/usage"
)

// value is a result with its unit.
type value struct {
	n    float64
	unit string
}

// report measures some rounds, which must return the same units. It prints each as a comment, and their medians
// in Go's benchmark format, with the memory of the first server.
func (c *cluster) report(name string, rounds int, measure func() ([]value, error)) error {
	var medians []value

	byUnit := map[string][]float64{}
	peak := 0.0

	for round := range rounds {
		values, err := measure()
		if err != nil {
			return err
		}

		values = append(values, value{c.server.readMemory(), "server-MB"})
		peak = max(peak, c.server.readPeakMemory())

		if rounds > 1 {
			fmt.Printf("# round %d:%s\n", round+1, formatValues(values))
		}

		medians = nil

		for _, v := range values {
			byUnit[v.unit] = append(byUnit[v.unit], v.n)
			medians = append(medians, value{usage.Quantile(byUnit[v.unit], 0.5), v.unit})
		}
	}

	medians = append(medians, value{peak, "server-peak-RSS-MB"})
	fmt.Printf("BenchmarkSim%s/nodes=%d/apps=%d-%d\t%d%s\n",
		name, c.nodes, c.filled, runtime.NumCPU(), rounds, formatValues(medians))

	return nil
}

func formatValues(values []value) string {
	var line []byte
	for _, v := range values {
		line = fmt.Appendf(line, "\t%.2f %s", v.n, v.unit)
	}

	return string(line)
}

// computeQuantile returns the quantile q (0 to 1) of times in milliseconds, or NaN without any.
func computeQuantile(times []time.Duration, q float64) float64 {
	if len(times) == 0 {
		return math.NaN()
	}

	return float64(usage.Quantile(times, q).Microseconds()) / 1000
}

// readLoad returns the load averages of the machine.
func readLoad() string {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return "unknown"
	}

	load, err := proc.LoadAvg()
	if err != nil {
		return "unknown"
	}

	return fmt.Sprintf("%.2f %.2f %.2f", load.Load1, load.Load5, load.Load15)
}
