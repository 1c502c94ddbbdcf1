package console

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestWhyHasTheFactsOfACrashInWords(t *testing.T) {
	server := client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"summary":"it fails","causes":[{"reason":"crash_loop","fix":"repair it",`+
			`"facts":{"connections":[{"failure":"unknown","name":"db"}]}}]}`)
	}))

	w := httptest.NewRecorder()
	c := &Console{cfg: Config{Client: server}}
	c.serveWhy(w, httptest.NewRequest(http.MethodGet, "/v1/namespaces/shop/apps/web/why", nil))

	for _, want := range []string{"it fails", "repair it", `"observed":["Observed: the pod cannot reach db`} {
		if !strings.Contains(w.Body.String(), want) {
			t.Errorf("got %s, want %q in it", w.Body, want)
		}
	}
}

func TestNotesAreRowsUntilTheyEnd(t *testing.T) {
	f := newFeed(client.InProcess(http.NotFoundHandler()), hclog.NewNullLogger())
	note := api.Finding{Object: api.Apps.Ref("shop", "web"), Message: "stops slowly"}

	f.putStatus(api.ClusterStatus{Notes: []api.Finding{note}}, 1)

	if got := fmt.Sprintf("%s", f.rows); !strings.Contains(got, `"message":"stops slowly"`) {
		t.Errorf("got the rows %s, want the note", got)
	}

	if f.putStatus(api.ClusterStatus{}, 2); len(f.rows) > 0 {
		t.Errorf("got the rows %s, want none", f.rows)
	}
}

func TestWhyHasACauseOfSeveralPodsOnce(t *testing.T) {
	server := client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"causes":[{"pod":"a","exit_code":1,"message":"after 1s"},`+
			`{"pod":"b","exit_code":1,"message":"after 2s"},{"pod":"c","exit_code":2,"message":"another"}]}`)
	}))

	w := httptest.NewRecorder()
	c := &Console{cfg: Config{Client: server}}
	c.serveWhy(w, httptest.NewRequest(http.MethodGet, "/v1/namespaces/shop/apps/web/why", nil))

	got := w.Body.String()
	if strings.Count(got, `"message"`) != 2 || !strings.Contains(got, `"other_pods":["b"]`) {
		t.Errorf("got %s, want one cause of a and b, and one of c", got)
	}
}

func TestNewObjectIsUnknownUntilTheStatusIncludesIt(t *testing.T) {
	f := newFeed(client.InProcess(http.NotFoundHandler()), hclog.NewNullLogger())
	apps := &watchedRows[*api.App]{feed: f, plural: "apps", summarize: summarizeApp, known: map[string]bool{}}

	check := func(when string, want bool) {
		t.Helper()

		row := f.rows[rowKey{kind: stateRows, id: "app/shop/web"}]
		if strings.Contains(string(row), "unknown") != want {
			t.Errorf("%s: got the state %s, want an unknown one: %t", when, row, want)
		}
	}

	f.putStatus(api.ClusterStatus{}, 5)
	apps.put(&api.App{Kind: "App", Meta: api.Meta{Namespace: "shop", Name: "web", UID: "u1", Revision: 7}})
	check("after its creation", true)

	f.putStatus(api.ClusterStatus{}, 6)
	check("with an older status", true)

	f.putStatus(api.ClusterStatus{}, 7)
	check("with a status that includes it", false)

	apps.put(&api.App{Kind: "App", Meta: api.Meta{Namespace: "shop", Name: "web", UID: "u1", Revision: 8}})
	check("after a change", false)
}
