package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// reply is the answer of a scripted server to one request: a body, or else an error.
type reply struct {
	body string
	code api.Code
}

func listAt(revision int) reply {
	return reply{body: fmt.Sprintf(`{"items":[],"revision":%d}`, revision)}
}

func bookmarkAt(revision int) reply {
	return reply{body: fmt.Sprintf(`{"type":"bookmark","revision":%d}`+"\n", revision)}
}

func putAt(revision int) reply {
	const format = `{"type":"put","revision":%d,"object":{"kind":"App","meta":{"name":"web"}}}` + "\n"
	return reply{body: fmt.Sprintf(format, revision)}
}

// newScriptedClient returns a client whose server sends the replies in order, and then denies all requests.
// It records each request with its virtual time, such as "100ms watch from 5".
func newScriptedClient(t *testing.T, replies []reply, requests *[]string) *Client {
	start := time.Now()

	return InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if want := "/v1/namespaces/shop/apps"; r.URL.Path != want {
			t.Errorf("path = %s, want %s", r.URL.Path, want)
		}

		request := "list"
		if r.URL.Query().Has("watch") {
			request = "watch from " + r.URL.Query().Get("from")
		}

		next := reply{code: api.Denied}
		if len(*requests) < len(replies) {
			next = replies[len(*requests)]
		}

		*requests = append(*requests, fmt.Sprint(time.Since(start), " ", request))

		if next.code == 0 {
			fmt.Fprint(w, next.body)
			return
		}

		w.WriteHeader(int(next.code))
		_ = json.NewEncoder(w).Encode(api.Errorf(next.code, "scripted error"))
	}))
}

func TestListAndWatch(t *testing.T) {
	gone := reply{code: api.Gone}
	broken := reply{code: api.Internal}

	for name, tc := range map[string]struct {
		replies      []reply
		wantRequests []string
		wantFailures int // without the last one, which ends the loop
	}{
		"a broken watch is resumed without a list": {
			replies:      []reply{listAt(5), bookmarkAt(7)},
			wantRequests: []string{"0s list", "0s watch from 5", "100ms watch from 7"},
			wantFailures: 1,
		},
		"an incomplete revision is watched again": {
			replies:      []reply{listAt(5), putAt(8)},
			wantRequests: []string{"0s list", "0s watch from 5", "100ms watch from 7"},
			wantFailures: 1,
		},
		"the delay grows until a watch delivers an event": {
			replies: []reply{listAt(5), {}, {}, bookmarkAt(6)},
			wantRequests: []string{
				"0s list", "0s watch from 5", "100ms watch from 5", "300ms watch from 5", "400ms watch from 6",
			},
			wantFailures: 3,
		},
		"compaction is no failure": {
			replies: []reply{listAt(5), broken, gone, listAt(9)},
			wantRequests: []string{
				"0s list", "0s watch from 5", "100ms watch from 5", "100ms list", "100ms watch from 9",
			},
			wantFailures: 1,
		},
		"a list whose revision is gone is repeated with a delay": {
			replies:      []reply{listAt(5), gone, listAt(6), gone},
			wantRequests: []string{"0s list", "0s watch from 5", "100ms list", "100ms watch from 6", "300ms list"},
			wantFailures: 2,
		},
		"half an event is watched again": {
			replies:      []reply{listAt(5), {body: bookmarkAt(7).body + putAt(9).body[:30]}},
			wantRequests: []string{"0s list", "0s watch from 5", "100ms watch from 7"},
			wantFailures: 1,
		},
		"a store that went back in time is watched from its own revision": {
			replies: []reply{listAt(500), bookmarkAt(600), gone, listAt(9), bookmarkAt(10)},
			wantRequests: []string{
				"0s list", "0s watch from 500", "100ms watch from 600", "100ms list", "100ms watch from 9",
				"200ms watch from 10",
			},
			wantFailures: 2,
		},
		"a list whose next page has expired starts again": {
			replies:      []reply{{body: `{"items":[],"revision":5,"continue":"a"}`}, gone, listAt(9)},
			wantRequests: []string{"0s list", "0s list", "100ms list", "100ms watch from 9"},
			wantFailures: 1,
		},
		"an error event without a cause breaks the watch": {
			replies:      []reply{listAt(5), {body: `{"type":"error"}` + "\n"}},
			wantRequests: []string{"0s list", "0s watch from 5", "100ms watch from 5"},
			wantFailures: 1,
		},
		"a failed list is repeated before the next watch": {
			replies: []reply{listAt(5), broken, gone, broken, listAt(9)},
			wantRequests: []string{
				"0s list", "0s watch from 5", "100ms watch from 5", "100ms list", "300ms list", "300ms watch from 9",
			},
			wantFailures: 2,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var requests []string

				failures := 0
				apps := Of(newScriptedClient(t, tc.replies, &requests), api.Apps)

				err := ListAndWatch(t.Context(), apps, "shop", nil, Handlers[*api.App]{
					Listed:  func([]*api.App, int64) {},
					Changed: func(api.WatchEvent[*api.App]) {},
					Failed:  func(error, bool) { failures++ },
					Backoff: &Backoff{},
				})
				if !api.Is(err, api.Denied) {
					t.Errorf("error = %v, want the denial", err)
				}

				if !slices.Equal(requests, tc.wantRequests) {
					t.Errorf("requests = %q, want %q", requests, tc.wantRequests)
				}

				if failures-1 != tc.wantFailures {
					t.Errorf("got %d failures, want %d", failures-1, tc.wantFailures)
				}
			})
		})
	}
}

// TestListAndWatchWithoutBackoff checks that an agent outlasts a denial, and gets one first failure per outage.
func TestListAndWatchWithoutBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		var requests []string

		outages := 0
		apps := Of(newScriptedClient(t, nil, &requests), api.Apps)

		err := ListAndWatch(ctx, apps, "shop", nil, Handlers[*api.App]{
			Failed: func(_ error, first bool) {
				if first {
					outages++
				}
			},
		})
		if err != context.DeadlineExceeded {
			t.Errorf("error = %v, want that of the context", err)
		}

		if outages != 1 {
			t.Errorf("got %d outages, want 1", outages)
		}

		if len(requests) < 15 || len(requests) > 32 {
			t.Errorf("got %d requests in a minute, want 15 to 32", len(requests))
		}
	})
}
