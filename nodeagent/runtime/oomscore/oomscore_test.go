package oomscore

import "testing"

const (
	mib   = 1 << 20
	total = 4000 * mib
)

// container has processes of one size.
type container struct{ reserved, limit, processes, size int64 }

// points returns what the kernel computes for each of its processes.
func (c container) points() int64 {
	m := Memory{Reserved: c.reserved * mib, Limit: c.limit * mib}
	if c.processes*c.size > c.reserved {
		m.Others = (c.processes - 1) * c.size * mib
	}

	return c.size*mib + int64(Compute(m, total))*(total/1000)
}

func TestContainerAboveItsReservationIsKilledFirst(t *testing.T) {
	within := map[string]container{
		"default":             {reserved: 128, processes: 1, size: 128},
		"odd reservation":     {reserved: 131, processes: 1, size: 131},
		"large":               {reserved: 3700, limit: 3700, processes: 1, size: 3700},
		"large, may use more": {reserved: 3700, limit: 8000, processes: 1, size: 3700},
		"many processes":      {reserved: 2000, processes: 100, size: 20},
	}
	above := map[string]container{
		"one process":     {reserved: 128, processes: 1, size: 140},
		"small workers":   {reserved: 128, processes: 40, size: 5},
		"below its limit": {reserved: 256, limit: 1000, processes: 3, size: 100},
		"no reservation":  {limit: 64, processes: 1, size: 1},
	}

	for hogName, hog := range above {
		for name, neighbour := range within {
			if hog.points() <= neighbour.points() {
				t.Errorf("%q has %d points, want more than the %d of %q",
					hogName, hog.points(), neighbour.points(), name)
			}
		}
	}
}

func TestContainerThatExceedsMostIsKilledFirst(t *testing.T) {
	database := container{reserved: 3000, limit: 4000, processes: 1, size: 3050}
	hog := container{reserved: 128, processes: 1, size: 900}

	if hog.points() <= database.points() {
		t.Errorf("the hog has %d points, want more than the %d of the database", hog.points(), database.points())
	}
}
