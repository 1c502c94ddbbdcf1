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

// CompareWithFloor measures a subject and its baseline, the floor, five times each in alternating order. Both return
// a cost, so less is better. It reports their medians, and fails if the subject's exceeds maxRatio times the floor's.
func CompareWithFloor(b *testing.B, unit string, maxRatio float64, floor, subject func() float64) {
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

	ReportRatio(b, unit, maxRatio, floors, subjects)
}

// ReportRatio is CompareWithFloor for costs that were measured already.
func ReportRatio(b *testing.B, unit string, maxRatio float64, floors, subjects []float64) {
	ratio := ReportMedian(b, subjects, unit) / ReportMedian(b, floors, "floor-"+unit)

	b.ReportMetric(0, "ns/op")
	b.ReportMetric(ratio, "ratio")

	if ratio > maxRatio {
		b.Errorf("got %.2f times the cost of the floor, want at most %v", ratio, maxRatio)
	}
}
