package plan

import "time"

// oomReportInterval is the minimum time between two reports of killed processes of a
// container. A worker process that is killed and restarted in a loop must not load the
// API server.
const oomReportInterval = 30 * time.Second

// OOMKills counts the processes of a container that the kernel killed because memory
// ran out, over all runs of the container.
type OOMKills struct {
	Attempt    int       `json:"attempt,omitempty"` // the run that Seen counts
	Seen       int       `json:"seen,omitempty"`
	Total      int       `json:"total,omitempty"`
	Reported   int       `json:"reported,omitempty"` // part of Total
	ReportedAt time.Time `json:"reported_at,omitzero"`
}

// add counts the kills that the runtime reports for a run.
func (k *OOMKills) add(attempt, kills int) {
	if k.Attempt != attempt {
		k.Attempt = attempt
		k.Seen = 0
	}

	k.Total += max(0, kills-k.Seen)
	k.Seen = max(kills, k.Seen)
}

// oomBlameTime is how long a killed process counts as the cause of its container's failure. It covers startupTime,
// and the checks that then fail until the restart.
const oomBlameTime = 2 * startupTime

// hasRecentOOMKill reports whether the kernel has killed a process of the current run, and the container has not
// worked for long since. A master process that loses its workers fails its checks or exits, and does not say why.
func (s *state) hasRecentOOMKill(name string) bool {
	kills := s.record.OOMKills[name]
	if kills.Seen == 0 || kills.Attempt != s.container(name).Attempt {
		return false
	}

	return !s.record.WasReady || s.now.Sub(kills.ReportedAt) < oomBlameTime
}
