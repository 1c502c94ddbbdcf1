//go:build linux

package main

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/usage"
)

// sample is the result of one round.
type sample struct {
	n            float64
	isLowerBound bool // the measurement was stopped at n
}

func (s sample) String() string {
	if s.isLowerBound {
		return "> " + formatNumber(math.Floor(s.n))
	}

	return formatNumber(s.n)
}

// formatNumber returns whole numbers as they are, and others with about three digits.
func formatNumber(n float64) string {
	switch size := math.Abs(n); {
	case size >= 100 || n == math.Trunc(n):
		return fmt.Sprintf("%.0f", n)
	case size >= 10:
		return fmt.Sprintf("%.1f", n)
	default:
		return fmt.Sprintf("%.2f", n)
	}
}

// series has the samples of one row and one system.
type series []sample

func (s series) listNumbers() (numbers []float64) {
	for _, one := range s {
		numbers = append(numbers, one.n)
	}

	return numbers
}

func (s series) computeMedian() sample {
	numbers := s.listNumbers()
	slices.Sort(numbers)

	return sample{
		n:            (numbers[(len(s)-1)/2] + numbers[len(s)/2]) / 2,
		isLowerBound: slices.ContainsFunc(s, func(one sample) bool { return one.isLowerBound }),
	}
}

// String returns the median, and the range if the rounds differ.
func (s series) String() string {
	if len(s) == 0 {
		return ""
	}

	median := s.computeMedian()
	least := formatNumber(usage.Quantile(s.listNumbers(), 0))
	most := formatNumber(usage.Quantile(s.listNumbers(), 1))

	// A range would show a stopped measurement as if it were an exact result.
	if least == most || median.isLowerBound {
		return median.String()
	}

	return fmt.Sprintf("%s (%s to %s)", median, least, most)
}

// formatRatio returns the median of ours divided by that of a peer, or nothing if there is no such number.
func formatRatio(ours, peer series) string {
	if len(ours) == 0 || len(peer) == 0 || peer.computeMedian().n == 0 {
		return ""
	}

	divisor := peer.computeMedian()

	ratio := ours.computeMedian().n / divisor.n
	if divisor.isLowerBound {
		return "< " + formatNumber(math.Ceil(100*ratio)/100) + " ×" // rounded up, so that "<" stays true
	}

	return formatNumber(ratio) + " ×"
}

type cell struct {
	row    string
	system system
}

// results has the samples of all rounds.
type results struct {
	rows  []string // in the order of their first samples
	cells map[cell]series

	preparations int // how often the run has waited for a quiet machine before a measurement
	disturbed    int // how many of those waits have timed out
}

func (r *results) add(row string, s system, one sample) {
	if r.cells == nil {
		r.cells = map[cell]series{}
	}

	if !slices.Contains(r.rows, row) {
		r.rows = append(r.rows, row)
	}

	r.cells[cell{row, s}] = append(r.cells[cell{row, s}], one)
}

// formatTable returns a Markdown table, without the columns of peers that have no samples.
func (r *results) formatTable() string {
	// The first of systems is clusterd itself.
	peers := slices.DeleteFunc(slices.Clone(systems[1:]), func(peer system) bool {
		return !slices.ContainsFunc(r.rows, func(row string) bool { return len(r.cells[cell{row, peer}]) > 0 })
	})

	header := []string{"", string(clusterd)}
	for _, peer := range peers {
		header = append(header, string(peer), "ratio")
	}

	lines := []string{formatLine(header), "|" + strings.Repeat("---|", len(header)) + "\n"}

	for _, row := range r.rows {
		ours := r.cells[cell{row, clusterd}]
		columns := []string{row, ours.String()}

		for _, peer := range peers {
			theirs := r.cells[cell{row, peer}]
			columns = append(columns, theirs.String(), formatRatio(ours, theirs))
		}

		lines = append(lines, formatLine(columns))
	}

	return strings.Join(lines, "")
}

func formatLine(columns []string) string { return "| " + strings.Join(columns, " | ") + " |\n" }

// formatNotes explains the table, and says what makes it less reliable.
func (r *results) formatNotes(rounds int) string {
	notes := fmt.Sprintf(
		"Rounds: %d. A cell has their median and range. A ratio is clusterd divided by the system on its left.\n",
		rounds,
	)

	fewest := rounds
	for _, samples := range r.cells {
		fewest = min(fewest, len(samples))
	}

	if fewest < rounds {
		notes += fmt.Sprintf("**The run is incomplete: some cells have only %d of the rounds.**\n", fewest)
	}

	if r.disturbed > 0 {
		notes += fmt.Sprintf("**The machine was busy before %d of %d measurements.**\n", r.disturbed, r.preparations)
	}

	return notes
}
