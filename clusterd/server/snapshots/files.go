package snapshots

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// The name of a snapshot on the disk is its time, its series and the extension: 20261227T100000Z-k3x9qa2b.snap.
// A series is the random name that all snapshots of one server's store share. A reinstalled server starts a new one.
const (
	timeLayout   = "20060102T150405Z"
	seriesLength = 8
	extension    = ".snap"
)

var seriesPattern = regexp.MustCompile(`^[a-z0-9]{8}$`)

// file is a snapshot on the disk of a server.
type file struct {
	path   string
	series string
	time   time.Time
}

func newFile(dir, series string, at time.Time) file {
	return file{
		path:   filepath.Join(dir, at.Format(timeLayout)+"-"+series+extension),
		series: series,
		time:   at,
	}
}

// listSeries returns the snapshots of a series that are not newer than now, the newest first.
// A file from a time when the clock was wrong would otherwise stay the newest.
func listSeries(dir, series string, now time.Time) (files []file, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}

	for _, entry := range slices.Backward(entries) {
		stamp, isOwn := strings.CutSuffix(entry.Name(), "-"+series+extension)

		at, err := time.Parse(timeLayout, stamp)
		if isOwn && err == nil && !at.After(now) {
			files = append(files, newFile(dir, series, at))
		}
	}

	return files, nil
}

// Retention says which snapshots of a series are kept: the Last ones, at least one, and the newest of each of the
// last Daily days that have one. Days are those of UTC.
type Retention struct{ Last, Daily int }

// findExpired returns the files that are not kept. The newest file must be the first.
func (r Retention) findExpired(files []file) (expired []file) {
	days := 0

	for i, f := range files {
		isNewestOfDay := i == 0 || f.time.Format(time.DateOnly) != files[i-1].time.Format(time.DateOnly)
		if isNewestOfDay {
			days++
		}

		isDaily := isNewestOfDay && days <= r.Daily
		if i >= max(r.Last, 1) && !isDaily {
			expired = append(expired, f)
		}
	}

	return expired
}
