//go:build linux

package main

import (
	"os"
	"strconv"
	"strings"
)

// process has fields of /proc/PID/stat.
type process struct{ pid, parent, session int }

// descendants returns the living processes below a process.
func descendants(ancestor int) []process {
	dirs, err := os.ReadDir("/proc")
	if err != nil {
		return nil
	}

	children := map[int][]process{}
	for _, dir := range dirs {
		if _, err := strconv.Atoi(dir.Name()); err != nil {
			continue
		}

		stat, err := os.ReadFile("/proc/" + dir.Name() + "/stat")
		if p, ok := parseStat(string(stat)); err == nil && ok {
			children[p.parent] = append(children[p.parent], p)
		}
	}

	found := children[ancestor]
	for i := 0; i < len(found); i++ {
		found = append(found, children[found[i].pid]...)
	}

	return found
}

// parseStat parses "PID (NAME) STATE PARENT GROUP SESSION …". The name may contain any
// character. It returns false for zombies.
func parseStat(stat string) (p process, ok bool) {
	begin := strings.IndexByte(stat, ' ')
	end := strings.LastIndexByte(stat, ')')
	if begin < 0 || end < 0 {
		return p, false
	}

	fields := strings.Fields(stat[end+1:])
	if len(fields) < 4 || fields[0] == "Z" || fields[0] == "X" {
		return p, false
	}

	var errs [3]error
	p.pid, errs[0] = strconv.Atoi(stat[:begin])
	p.parent, errs[1] = strconv.Atoi(fields[1])
	p.session, errs[2] = strconv.Atoi(fields[3])

	return p, errs == [3]error{}
}
