package notification

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// maxText limits the bytes of the lines in a text. Slack and older versions of Mattermost split a text at 4,000
// characters.
const maxText = 3500

// post is the body of a request to a webhook. Slack and Mattermost show text, and interpret none of the other keys.
type post struct {
	Text         string   `json:"text"`
	Cluster      string   `json:"cluster,omitempty"`
	Notification string   `json:"notification"`
	Test         bool     `json:"test,omitempty"`
	Problems     []notice `json:"problems"`
}

// chatEscaper disarms the links and mentions of Slack, which are in angle brackets, and those of Mattermost.
var chatEscaper = strings.NewReplacer(
	"&", "&amp;", "<", "&lt;", ">", "&gt;", "@", "@\u200b", "](", "]\u200b(", "\n", " ",
)

// newPost returns one message for all notices. A test also says that the webhook works.
func newPost(cluster, name string, notices []notice, isTest bool) post {
	// Problems of nodes and servers have no namespace. They come first, so that maxText does not cut them off. The copy
	// is never nil, so the JSON has an empty list instead of null.
	notices = append([]notice{}, notices...)
	slices.SortStableFunc(notices, func(a, b notice) int { return cmp.Compare(a.Object.Namespace, b.Object.Namespace) })

	prefix := ""
	if cluster != "" {
		prefix = "[" + cluster + "] "
	}

	var lines []string
	if isTest {
		lines = append(lines, chatEscaper.Replace(prefix+"Test: notification "+name+" sends problems to this webhook."))
	}

	size := 0

	for i, n := range notices {
		line := chatEscaper.Replace(prefix + describeNotice(n))

		size += len(line) + 1
		if size > maxText {
			lines = append(lines, fmt.Sprintf("… and %d more: run clusterd status", len(notices)-i))
			break
		}

		lines = append(lines, line)
	}

	return post{Text: strings.Join(lines, "\n"), Cluster: cluster, Notification: name, Test: isTest, Problems: notices}
}

func describeNotice(n notice) string {
	switch n.State {
	case resolved:
		return fmt.Sprintf("Resolved: %s (was: %s)", n.Object, n.Reason.Words())
	case deleted:
		return fmt.Sprintf("Deleted: %s (was: %s)", n.Object, n.Reason.Words())
	}

	return fmt.Sprintf("Problem: %s %s", n.Object, n.Message)
}

// describeChange returns the event for a call that has begun to fail, or fails for another reason.
func describeChange(was, is *api.DeliveryFailure) []api.Event {
	if is == nil || is.Reason == api.Deref(was).Reason {
		return nil
	}

	return []api.Event{{Warning: true, Reason: is.Reason, Message: is.Message}}
}
