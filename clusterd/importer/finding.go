package importer

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Position is a place in the input.
type Position struct {
	File string
	Line int    // from 1, or 0 for the whole file
	Key  string // such as services.web.ports[0]
}

func (p Position) String() string {
	text := p.File
	if p.Line > 0 {
		text += fmt.Sprintf(":%d", p.Line)
	}

	if p.Key != "" {
		text += ": " + p.Key
	}

	return text
}

// Risk is what a user loses by overlooking a finding. Findings are sorted by it, the highest first.
type Risk int

// Risks of findings.
const (
	RiskBehavior Risk = iota
	RiskSecurity
	RiskData
)

var riskLabels = map[Risk]string{RiskSecurity: "SECURITY: ", RiskData: "DATA: "}

// Finding is something that the configuration does not have, or has in another way, and what to do.
type Finding struct {
	Position
	Risk    Risk
	Message string

	subject string // replaces subjectMark in Message
}

func (f Finding) String() string { return f.Position.String() + ": " + riskLabels[f.Risk] + f.Message }

// Subject is an argument of Report, such as the name of a service. Findings that differ only in their subject are
// joined into one that lists all subjects, so the message must also read well with a list. A message has at most one.
type Subject string

// subjectMark stands for the subject in the message of a finding until it is joined.
const subjectMark = "\x00subject\x00"

// Report adds a finding. The message says what differs and what to do.
func (r *Result) Report(at Position, format string, args ...any) {
	r.ReportRisk(RiskBehavior, at, format, args...)
}

// ReportRisk is Report for a finding that must be read before the others.
func (r *Result) ReportRisk(risk Risk, at Position, format string, args ...any) {
	f := r.newFinding(at, format, args)
	f.Risk = risk

	r.findings = append(r.findings, f)
}

func (r *Result) newFinding(at Position, format string, args []any) Finding {
	f := Finding{Position: at}

	args = slices.Clone(args)
	for i, arg := range args {
		if subject, isSubject := arg.(Subject); isSubject {
			f.subject = r.ShowVariables(string(subject))
			args[i] = subjectMark
		}
	}

	f.Message = r.ShowVariables(fmt.Sprintf(format, args...))

	return f
}

// Findings returns the findings by risk, file and line. Those with the same message about the same key, or with
// only another subject, are joined into the first of them, which lists the places of the others.
func (r *Result) Findings() (joined []Finding) {
	type topic struct{ key, message string }

	var topics []topic

	groups := map[topic][]Finding{}
	for _, f := range sortFindings(r.findings) {
		t := topic{message: f.Message}
		if f.subject == "" {
			// Only the attribute's name counts, so services.web.ports[0] and services.db.ports[1] are both about ports.
			t.key = strings.TrimRight(lastKey(f.Key), "[0123456789]")
		}

		if groups[t] == nil {
			topics = append(topics, t)
		}

		groups[t] = append(groups[t], f)
	}

	for _, t := range topics {
		joined = append(joined, joinFindings(groups[t]))
	}

	return joined
}

// joinFindings returns the first of several sorted findings, with the subjects and places of all.
func joinFindings(group []Finding) Finding {
	first := group[0]

	var subjects, places []string

	isListed := map[string]bool{}
	for _, f := range group {
		if !isListed[f.subject] {
			subjects = append(subjects, f.subject)
		}

		isListed[f.subject] = true

		switch {
		case f.File != first.File:
			places = append(places, Position{File: f.File, Line: f.Line}.String())
		case f.Line != first.Line:
			places = append(places, fmt.Sprint(f.Line))
		}
	}

	first.Message = strings.Replace(first.Message, subjectMark, strings.Join(subjects, ", "), 1)
	if len(places) > 0 {
		first.Message += " (also at " + strings.Join(slices.Compact(places), ", ") + ")"
	}

	return first
}

// sortFindings sorts by risk, file and line. A line that is used several times, such as through an anchor, has each
// message once.
func sortFindings(findings []Finding) (unique []Finding) {
	seen := map[Finding]bool{}
	for _, f := range findings {
		id := f
		id.Key = lastKey(f.Key)

		if !seen[id] {
			unique = append(unique, f)
		}

		seen[id] = true
	}

	slices.SortStableFunc(unique, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(b.Risk, a.Risk), strings.Compare(a.File, b.File), a.Line-b.Line)
	})

	return unique
}

func lastKey(key string) string { return key[strings.LastIndex(key, ".")+1:] }
