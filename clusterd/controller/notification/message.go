package notification

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/terminal"
)

const (
	// maxLine limits the bytes of a line, so that one problem fits into the text of every format.
	maxLine  = 1000
	moreLine = "… and %d more: run clusterd status"
)

// message is what a notification has to say, in any format.
type message struct {
	cluster      string
	notification string
	notices      []notice
	isTest       bool // it also says that the webhook works
	isSummary    bool // it only counts the notices
}

// post is the body of a request in the generic format. The other formats are made from it.
type post struct {
	Text         string   `json:"text"`
	Cluster      string   `json:"cluster,omitempty"`
	Notification string   `json:"notification"`
	Test         bool     `json:"test,omitempty"`
	Problems     []notice `json:"problems"`
	Omitted      int      `json:"omitted,omitempty"` // the number of notices that Problems lacks
}

// newPost returns a message with a text that fits a format, and the notices that this text lists.
func newPost(m message, f format) (p post, listed []notice) {
	p = post{Cluster: m.cluster, Notification: m.notification, Test: m.isTest, Problems: []notice{}}

	prefix := ""
	if m.cluster != "" {
		prefix = "[" + m.cluster + "] "
	}

	// A line break would let the text of one problem pose as another one.
	toLine := func(text string) string { return human.Shorten(f.escaper.Replace(flatten(prefix+text)), maxLine) }

	var lines []string
	if m.isTest {
		lines = append(lines, toLine("Test: notification "+m.notification+" sends problems to this webhook."))
	}

	if m.isSummary {
		p.Text = strings.Join(append(lines, toLine(summarize(m.notices))), "\n")
		p.Omitted = len(m.notices)

		return p, p.Problems
	}

	// Problems of nodes and servers have no namespace. They come first, so that the limit does not cut them off.
	p.Problems = append(p.Problems, m.notices...)
	slices.SortStableFunc(p.Problems, func(a, b notice) int {
		return cmp.Compare(a.Object.Namespace, b.Object.Namespace)
	})

	listed = p.Problems
	room := f.maxText - len(strings.Join(lines, "\n")) - len("\n"+fmt.Sprintf(moreLine, len(listed)))

	for i, n := range p.Problems {
		line := toLine(describeNotice(n))

		room -= len("\n" + line)
		if room < 0 {
			lines = append(lines, fmt.Sprintf(moreLine, len(p.Problems)-i))
			listed = p.Problems[:i]

			break
		}

		lines = append(lines, line)
	}

	p.Text = strings.Join(lines, "\n")

	return p, listed
}

// flatten returns text on one line, without control characters.
func flatten(text string) string { return terminal.Escape(strings.Join(strings.Fields(text), " ")) }

// summarize returns a line without any text of the notices, because one of them may be why a message was refused.
func summarize(notices []notice) string {
	begun := 0

	for _, n := range notices {
		if n.State == firing {
			begun++
		}
	}

	return fmt.Sprintf("Problems: %d new, %d ended. This webhook has refused the details: run clusterd status",
		begun, len(notices)-begun)
}

func describeNotice(n notice) string {
	switch n.State {
	case resolved:
		return fmt.Sprintf("Resolved: %s (was: %s)", n.Object, nameProblem(n.Finding))
	case deleted:
		return fmt.Sprintf("Deleted: %s (was: %s)", n.Object, nameProblem(n.Finding))
	}

	return fmt.Sprintf("Problem: %s %s", n.Object, n.Message)
}

// nameProblem returns a few words by which a reader recognizes the message with which a problem has begun.
func nameProblem(p api.Finding) string {
	if p.Reason != api.ReasonCannotHeal { // whose words are in none of its messages
		return p.Reason.Words()
	}

	firstClause, _, _ := strings.Cut(p.Message, ",")

	return strings.TrimPrefix(firstClause, "is ")
}

// describeChange returns the event for a call that has begun to fail, or fails for another reason.
func describeChange(was, is *api.DeliveryFailure) []api.Event {
	if is == nil || is.Reason == api.Deref(was).Reason {
		return nil
	}

	return []api.Event{{Warning: true, Reason: is.Reason, Message: is.Message}}
}
