package problems

import (
	"cmp"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

const (
	// reopenWithin is how soon a problem must return to continue its period. So a crash loop is one record.
	reopenWithin = 10 * time.Minute

	// Limits of the records. No object can push out those of its namespace, and no team those of another.
	maxOfObject    = 20
	maxOfNamespace = 200
	maxRecords     = 5000
	maxDetail      = 300 // bytes
)

// record is a stored period of a problem.
type record struct {
	api.RecordedProblem
	// ReturnedAt is when the problem last began, if it did so more than once. It is stored, but not served.
	ReturnedAt time.Time `json:"returned_at,omitzero"`

	key string // empty until it is stored
}

func (r record) isOpen() bool { return r.EndedAt.IsZero() }

// observe returns the records after a look at the current problems. createdAt returns when an object was created.
func observe(records []record, report explain.Report, createdAt func(api.Ref) time.Time, now time.Time) []record {
	records = sortByRelevance(records)

	latest := indexLatest(records, createdAt)
	isPresent := map[int]bool{}

	for _, p := range slices.Concat(report.Problems, report.Rollbacks) {
		// A team does not get the problem of a node, so it needs a record of the app that waits for the node.
		if p.CoveredBy.Reason != "" && p.CoveredBy.Object.Namespace == p.Object.Namespace {
			continue
		}

		detail := human.Shorten(cmp.Or(p.Detail, p.Fix), maxDetail)
		p = p.Redact()
		p.Detail = detail
		topic := explain.TopicOf(p)
		earliest := createdAt(p.Object)

		i, isKnown := latest[topic]
		if isKnown {
			earliest = clock.Believe(cmp.Or(records[i].EndedAt, now), now)
		}

		if isKnown && now.Sub(earliest) < reopenWithin {
			records[i] = continueRecord(records[i], p, now)
		} else {
			// The start may come from the clock of a node, so keep it between earliest and now.
			p.Since = later(earlier(cmp.Or(p.Since, now), now), earliest)
			i = len(records)
			records = append(records, record{RecordedProblem: api.RecordedProblem{Problem: p, Count: 1}})
		}

		latest[topic] = i
		isPresent[i] = true
	}

	for i, r := range records {
		// An undecided object is not healthy yet, as while its pods start, so its problem has not ended.
		if r.isOpen() && !isPresent[i] && !report.Undecided[r.Problem.Object] {
			records[i].EndedAt = later(now, r.Problem.Since)
		}
	}

	return records
}

// indexLatest returns the position of the most recent record of each topic, which identifies a problem across reports.
// The records must be sorted by relevance.
func indexLatest(records []record, createdAt func(api.Ref) time.Time) map[api.FindingID]int {
	latest := map[api.FindingID]int{}

	for i, r := range slices.Backward(records) {
		// A record that began before its object was created belongs to an earlier object with this name.
		if !r.Problem.Since.Before(createdAt(r.Problem.Object)) {
			latest[explain.TopicOf(r.Problem)] = i
		}
	}

	return latest
}

// setBeginnings sets Since of current problems to the last beginning in their open records, which outlive pods and
// leaders. A problem without such a record keeps its own start, within the bounds that its record will have. The state
// of an object gets the start of its problem. The records must be sorted by relevance.
func setBeginnings(records []record, createdAt func(api.Ref) time.Time, now time.Time, report explain.Report) {
	latest := indexLatest(records, createdAt)
	failingSince := map[api.Ref]time.Time{}

	for i := range report.Problems {
		p := &report.Problems[i]
		at, isKnown := latest[explain.TopicOf(*p)]

		switch {
		case p.Reason == api.ReasonCertificateExpiring && !p.Since.IsZero(): // its record began with the warning
		case isKnown && records[at].isOpen():
			p.Since = cmp.Or(records[at].ReturnedAt, records[at].Problem.Since)
		case p.Since.IsZero(): // unknown until the leader has recorded it
		case isKnown:
			p.Since = later(earlier(p.Since, now), records[at].EndedAt)
		default:
			p.Since = later(earlier(p.Since, now), createdAt(p.Object))
		}

		if failingSince[p.Object].IsZero() || explain.IsOutage(*p) {
			failingSince[p.Object] = p.Since
		}
	}

	for i, s := range report.States {
		report.States[i].Since = cmp.Or(failingSince[s.Object], s.Since)
	}
}

// continueRecord returns a record whose problem exists now. Its text changes only when the problem gets worse, or
// gets its first cause, so a lasting problem costs no writes.
func continueRecord(r record, p api.Finding, now time.Time) record {
	if !r.isOpen() {
		r.ReturnedAt = later(earlier(cmp.Or(p.Since, now), now), r.EndedAt)
		r.EndedAt = time.Time{}
		r.Count++
	}

	// A topic covers several reasons. isExplained requires the same one, or a milder problem with a cause would replace
	// the text of an outage.
	isWorse := explain.IsOutage(p) && !explain.IsOutage(r.Problem)
	isExplained := p.Reason == r.Problem.Reason && p.RootCause != "" && r.Problem.RootCause == ""

	if isWorse || isExplained {
		p.Since = r.Problem.Since
		r.Problem = p
	}

	return r
}

// addEnded returns the records with a period that was found afterwards. The leader may have seen a part of it.
func addEnded(records []record, p api.Finding, endedAt time.Time) []record {
	records = sortByRelevance(records)
	p.Since = earlier(p.Since, endedAt)

	i := slices.IndexFunc(records, func(r record) bool { return explain.TopicOf(r.Problem) == explain.TopicOf(p) })
	if i < 0 || p.Since.Sub(cmp.Or(records[i].EndedAt, endedAt)) >= reopenWithin {
		return append(records, record{RecordedProblem: api.RecordedProblem{Problem: p, EndedAt: endedAt, Count: 1}})
	}

	// An open record stays open: observe ends it. A period that overlaps the record is not counted a second time.
	r := &records[i]
	if !r.isOpen() {
		if !p.Since.Before(r.EndedAt) {
			r.Count++
		}

		r.EndedAt = later(r.EndedAt, endedAt)
	}

	// The text that was found afterwards wins, because it can say what has happened, such as a crash of the server.
	p.Since = earlier(p.Since, r.Problem.Since)
	r.Problem = p

	return records
}

// trim returns the records that are within the retention and the limits.
func trim(records []record, now time.Time, doubt clock.Doubt) []record {
	ofObject := map[api.Ref]int{}
	ofNamespace := map[string]int{}

	var rounds [maxOfNamespace][]record // each has at most one record of each namespace

	for _, r := range sortByRelevance(records) {
		object := r.Problem.Object
		round := ofNamespace[object.Namespace]
		isExpired := !r.isOpen() && now.Sub(r.EndedAt) > api.ChangeRetention && doubt.Delay(api.ChangeRetention) == 0

		if !isExpired && ofObject[object] < maxOfObject && round < maxOfNamespace {
			ofObject[object]++
			ofNamespace[object.Namespace]++
			rounds[round] = append(rounds[round], r)
		}
	}

	// Cutting the last rounds takes records only from the namespaces that have the most.
	kept := slices.Concat(rounds[:]...)

	return kept[:min(len(kept), maxRecords)]
}

// sortByRelevance returns the open records, and then the others by their end, the latest first. The open ones keep
// their order. So at a limit, new problems do not take turns with stored ones.
func sortByRelevance(records []record) []record {
	never := time.Unix(1<<40, 0)

	return slices.SortedStableFunc(slices.Values(records), func(a, b record) int {
		return cmp.Or(b.EndedAt, never).Compare(cmp.Or(a.EndedAt, never))
	})
}

func earlier(a, b time.Time) time.Time { return slices.MinFunc([]time.Time{a, b}, time.Time.Compare) }
func later(a, b time.Time) time.Time   { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }
