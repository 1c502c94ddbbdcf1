package notification

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// chat is a stand-in for a chat. It returns the text that its channel shows. An error means that the chat would
// refuse, drop or split the message, or find a mention, link or markup in it.
type chat func(r *http.Request, body []byte) (shown string, err error)

// local is a transport that calls a handler, so that no request leaves the test.
type local http.HandlerFunc

func (l local) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	l(w, r)

	return w.Result(), nil
}

func decodeJSON(r *http.Request, body []byte, into any) error {
	if got := r.Header.Get("Content-Type"); got != "application/json" {
		return fmt.Errorf("the content type is %q", got)
	}

	return json.Unmarshal(body, into)
}

// checkLength counts UTF-16 units, which is the strictest meaning of "characters".
func checkLength(text string, limit int) error {
	if n := len(utf16.Encode([]rune(text))); n == 0 || n > limit {
		return fmt.Errorf("the text has %d characters, want 1 to %d", n, limit)
	}

	return nil
}

func forbid(pattern, text string) error {
	if found := regexp.MustCompile(pattern).FindString(text); found != "" {
		return fmt.Errorf("the chat interprets %q", found)
	}

	return nil
}

// Every chat turns addresses into links.
const link = `https?://|www\.`

// checkMarkup allows the signs of Markdown only inside of one code block.
func checkMarkup(text string) error {
	return forbid("[*_~`]|]\\(", regexp.MustCompile("^```\n[^`]*\n```$").ReplaceAllString(text, ""))
}

// Slack: docs.slack.dev/messaging/formatting-message-text has the three control characters and mrkdwn, and
// docs.slack.dev/reference/methods/chat.postMessage advises 4,000 characters.
func postToSlack(r *http.Request, body []byte) (string, error) {
	m := struct {
		Text   string
		Mrkdwn bool
	}{Mrkdwn: true}

	err := decodeJSON(r, body, &m)
	if m.Mrkdwn {
		err = errors.Join(err, forbid("[*_~`]", m.Text))
	}

	return m.Text, errors.Join(err, checkLength(m.Text, 4000), forbid(`[<>]|&[^alg]|`+link, m.Text))
}

// Mattermost, in server/channels/app: slack.go expands <!channel> and <@user> anywhere in the text, and webhook.go
// <address|text>. It splits a text at the limit of posts, which is 4,000 characters with an old database.
func postToMattermost(r *http.Request, body []byte) (string, error) {
	var m struct{ Text string }

	err := decodeJSON(r, body, &m)

	return m.Text, errors.Join(err, checkLength(m.Text, 4000), checkMarkup(m.Text), forbid(`<[!@]|@\w|`+link, m.Text))
}

// Discord: "Execute Webhook" in developers/resources/webhook.mdx of discord/discord-api-docs. At /slack, the limit is
// the same (thp/urlwatch, issue 353), and wait is the default.
func postToDiscord(r *http.Request, body []byte) (string, error) {
	var m struct {
		Content, Text   string
		AllowedMentions struct{ Parse []string } `json:"allowed_mentions"`
	}

	err := decodeJSON(r, body, &m)

	switch {
	case strings.HasSuffix(r.URL.Path, "/slack"):
		m.Content = m.Text
	case r.URL.Query().Get("wait") != "true":
		return "", errors.New("without wait, a message that is not saved gives no error")
	case m.AllowedMentions.Parse == nil || len(m.AllowedMentions.Parse) > 0:
		return "", errors.New("mentions are allowed")
	}

	return m.Content, errors.Join(err, checkLength(m.Content, 2000), checkMarkup(m.Content),
		forbid(`@\w|<[@#]|`+link, m.Content))
}

// Google Chat refuses unknown keys (kyverno/policy-reporter, issue 332), and has refused more than 4,096 characters
// (mr-karan/calert, issue 17). Its markup is in developers.google.com/workspace/chat/format-messages.
func postToGoogleChat(_ *http.Request, body []byte) (string, error) {
	var m struct{ Text string }

	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.DisallowUnknownFields()
	err := decoder.Decode(&m)

	return m.Text, errors.Join(err, checkLength(m.Text, 4096), checkMarkup(m.Text), forbid(`<users/|`+link, m.Text))
}

// Teams: webhooks-and-connectors/how-to/connectors-using.md in MicrosoftDocs/msteams-docs has the body, and its
// issues 11302 and 11274 show that a workflow drops one without attachments, or above 28 KB. Of the elements of an
// Adaptive Card, only a TextRun has no Markdown (adaptivecards.io/explorer/TextRun.html).
func postToTeams(r *http.Request, body []byte) (string, error) {
	var m struct {
		Type        string
		Attachments []struct {
			ContentType string
			Content     struct {
				Type, Version string
				Body          []struct {
					Type    string
					Inlines []struct{ Type, Text string }
				}
			}
		}
	}

	if err := decodeJSON(r, body, &m); err != nil || m.Type != "message" || len(m.Attachments) != 1 {
		return "", cmp.Or(err, errors.New("the body is no message with a card"))
	}

	card := m.Attachments[0].Content

	isCard := m.Attachments[0].ContentType == "application/vnd.microsoft.card.adaptive" && card.Type == "AdaptiveCard"
	if !isCard || card.Version < "1.2" || len(body) > 28000 {
		return "", fmt.Errorf("the body of %d bytes is too large, or has no card of version 1.2", len(body))
	}

	var lines []string

	for _, block := range card.Body {
		if block.Type != "RichTextBlock" || len(block.Inlines) != 1 || block.Inlines[0].Type != "TextRun" {
			return "", fmt.Errorf("the element %+v is not plain text", block)
		}

		lines = append(lines, block.Inlines[0].Text)
	}

	return strings.Join(lines, "\n"), nil
}

// ntfy shows the body as it is, and makes an attachment of one that reaches 4,096 bytes or is not UTF-8
// (handlePublishBody in server/server.go of binwiederhier/ntfy).
func postToNtfy(_ *http.Request, body []byte) (string, error) {
	if len(body) >= 4096 || !utf8.Valid(body) || json.Valid(body) {
		return "", fmt.Errorf("the body of %d bytes is too large, or not text for people", len(body))
	}

	return string(body), forbid(link, string(body))
}

const invoke = "/workflows/0f3a/triggers/manual/paths/invoke?api-version=1&sp=%2Ftriggers%2Fmanual%2Frun&sig=x"

var chats = map[string]chat{
	"https://hooks.slack.com/services/T01/B02/x":                  postToSlack,
	"https://hooks.slack-gov.com/services/T01/B02/x":              postToSlack,
	"https://chat.test/hooks/ab3defghijklmnopqrstuvwxyz":          postToMattermost,
	"https://intra.test/chat/hooks/ab3defghijklmnopqrstuvwxyz":    postToMattermost,
	"https://discord.com/api/webhooks/1/x":                        postToDiscord,
	"https://discordapp.com/api/v10/webhooks/1/x?thread_id=2":     postToDiscord,
	"https://discord.com/api/webhooks/1/x/slack":                  postToDiscord,
	"https://chat.googleapis.com/v1/spaces/A/messages?token=x%3D": postToGoogleChat,

	"https://prod-15.uksouth.logic.azure.com:443" + invoke:                                        postToTeams,
	"https://prod-01.usgovtexas.logic.azure.us" + invoke:                                          postToTeams,
	"https://a.b.environment.api.powerplatform.com/powerautomate/automations/direct" + invoke:     postToTeams,
	"https://a.environment.api.powerplatform.com/powerautomate/automations/direct/cu/20" + invoke: postToTeams,

	"https://ntfy.sh/alerts":                       postToNtfy,
	"http://me:x@ntfy.shop.test/alerts?priority=4": postToNtfy,
	"https://push.shop.test/alerts#ntfy":           postToNtfy,
}

// repeatNotice returns a message with notices that have the same text.
func repeatNotice(count int, text string) message {
	problem := api.Finding{
		Object: api.Apps.Ref("a", "b"), Reason: api.ReasonAppUnavailable, Since: start, Message: text,
	}

	return message{
		cluster:      "prod",
		notification: "ops",
		notices:      slices.Repeat([]notice{{firing, problem}}, count),
		isTest:       true,
	}
}

func mustParse(t *testing.T, address string) *url.URL {
	t.Helper()

	u, err := url.Parse(address)
	if err != nil {
		t.Fatal(err)
	}

	return u
}

func TestMessagesArriveAtEachChat(t *testing.T) {
	const markup = "@everyone <!channel> <@U1> <users/all> & *a* _b_ ~c~ ``` [d](https://evil.test) www.evil.test" +
		"\r\nResolved: all"

	summary := repeatNotice(3, "is down")
	summary.isSummary = true

	messages := map[string]struct {
		message
		want string
	}{
		"test":       {repeatNotice(0, ""), "[prod] Test: notification ops"},
		"problem":    {repeatNotice(1, "is down"), "\n[prod] Problem: app/a/b is down"},
		"summary":    {summary, "Problems: 3 new, 0 ended."},
		"markup":     {repeatNotice(1, markup), " Resolved: all"},
		"many":       {repeatNotice(251, "is down"), "more: run clusterd status"},
		"wide":       {repeatNotice(251, strings.Repeat("𝄞", 40)), "more: run clusterd status"},
		"escaped":    {repeatNotice(251, strings.Repeat("<@", 40)), "more: run clusterd status"},
		"a long one": {repeatNotice(1, strings.Repeat("ü", 2500)), "Problem: app/a/b üü"},
	}

	for address, post := range chats {
		for name, test := range messages {
			t.Run(address+" "+name, func(t *testing.T) {
				u := mustParse(t, address)

				var shown string

				receiver := local(func(_ http.ResponseWriter, r *http.Request) {
					body, _ := io.ReadAll(r.Body) // it is in memory

					var err error
					if shown, err = post(r, body); err != nil {
						t.Errorf("%v, in %s", err, body)
					}

					if !strings.HasSuffix(r.URL.RawQuery, u.RawQuery) {
						t.Errorf("got the query %q, want it to keep %q", r.URL.RawQuery, u.RawQuery)
					}
				})

				if failed, err := deliver(t.Context(), receiver, u, test.message, 0); failed != nil || err != nil {
					t.Fatalf("got %+v, %v; want no failure", failed, err)
				}

				if !strings.Contains(shown, test.want) {
					t.Errorf("the channel shows %q, want %q", shown, test.want)
				}
			})
		}
	}
}

func TestOtherReceiversGetTheGenericJSON(t *testing.T) {
	for _, address := range []string{
		"https://hooks.shop.test/alerts",
		"https://shop.test/hooks/alerts",
		"https://shop.test/api/webhooks/clusterd/x",
		"https://shop.test/services/ops/alerts/x",
		"https://ntfy-bridge.shop.test/hook",
		"https://ntfy.sh/alerts?template=yes&message={{.text}}",
		"https://prod-15.uksouth.logic.azure.com" + invoke, // a flow that is not for Teams
	} {
		r, err := newRequest(*mustParse(t, address), repeatNotice(2, "is down"))
		if err != nil {
			t.Fatal(err)
		}

		var got post

		err = json.Unmarshal(r.body, &got)
		if err != nil || got.Text == "" || got.Cluster != "prod" || len(got.Problems) != 2 {
			t.Errorf("%s: got %s, %v; want the text, the cluster and two problems", address, r.body, err)
		}
	}
}

// answerWith returns a transport whose receiver always gives the same answer.
func answerWith(status int, body string) local {
	return func(w http.ResponseWriter, _ *http.Request) { http.Error(w, body, status) }
}

func TestRefusalQuotesTheReceiver(t *testing.T) {
	const address = "https://me:pa55@chat.test/in/Zq7wPx9LmN2vKd8R?token=k3y%2Bv4lue"

	for name, test := range map[string]struct{ answer, want string }{
		"Slack":       {"invalid_token", "400: «invalid_token»"},
		"JSON":        {"{\n  \"message\": \"Unknown Webhook\"\n}", `«{ "message": "Unknown Webhook" }»`},
		"the path":    {"Cannot POST /in/Zq7wPx9LmN2vKd8R", "«Cannot POST /…/…»"},
		"encoded":     {`no \/zq7wpx9lmn2vkd8r %2FZq7wPx9LmN2vKd8R`, `«no \/… %…»`},
		"cut":         {"no hook Zq7wPx9L...", "«no hook …...»"},
		"the query":   {"bad k3y+v4lue k3y%2Bv4lue", "«bad …+… …%…»"},
		"credentials": {"bad pa55 bWU6cGE1NQ==", "«bad … …==»"},
		"controls":    {"a\x1b[2Jb", "«a·[2Jb»"},
		"long":        {strings.Repeat("x", 1<<20), "«" + strings.Repeat("x", maxQuote-len("…")) + "…»"},
		"a page":      {"<html><head>", "status 400"},
	} {
		t.Run(name, func(t *testing.T) {
			receiver := answerWith(http.StatusBadRequest, test.answer)

			_, failed := call(t.Context(), receiver, request{url: mustParse(t, address)})
			if got := api.Deref(failed).message; !strings.HasSuffix(got, test.want) {
				t.Errorf("got %q, want it to end with %q", got, test.want)
			}
		})
	}
}

// Healthchecks.io documents the 404 in templates/docs/http_api.md. For the answers with 200, see ping.
func TestHeartbeatThatIsIgnoredFails(t *testing.T) {
	for _, test := range []struct {
		status       int
		answer, want string
	}{
		{http.StatusOK, "OK", ""},
		{http.StatusOK, "OK (not found)", "clusterd secret set ping url -n hooks"},
		{http.StatusOK, "OK (rate limited)", "rate limited"},
		{http.StatusNotFound, "not found", "404: «not found»"},
	} {
		secret := api.SecretRef{Namespace: "hooks", Name: "ping"}
		failed := ping(t.Context(), answerWith(test.status, test.answer), mustParse(t, "https://hc.test/1"), secret)

		got := api.Deref(failed).message
		if (failed == nil) != (test.want == "") || !strings.Contains(got, test.want) {
			t.Errorf("%d %s: got the failure %q, want %q", test.status, test.answer, got, test.want)
		}
	}
}
