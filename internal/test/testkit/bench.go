package testkit

import (
	"slices"
	"testing"
)

// ReportMedian reports and returns the median of values, and prints all of them.
func ReportMedian(b *testing.B, values []float64, unit string) float64 {
	median := slices.Sorted(slices.Values(values))[len(values)/2]

	b.ReportMetric(median, unit)
	b.Logf("%s: median %.2f of %.2f", unit, median, values)

	return median
}

// CompareWithFloor measures a floor and a subject five times each, and lets them take turns to go first. Both return
// a cost, so less is better. It reports their medians, and the subject's divided by the floor's.
func CompareWithFloor(b *testing.B, unit string, floor, subject func() float64) {
	const rounds = 5

	var floors, subjects []float64

	for round := range rounds {
		if round%2 == 0 {
			floors = append(floors, floor())
			subjects = append(subjects, subject())
		} else {
			subjects = append(subjects, subject())
			floors = append(floors, floor())
		}
	}

	b.ReportMetric(0, "ns/op")
	b.ReportMetric(ReportMedian(b, subjects, unit)/ReportMedian(b, floors, "floor-"+unit), "ratio")
}
