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
	note := api.Note{Object: api.Apps.Ref("shop", "web"), Message: "stops slowly"}

	shown := f.putStatus(api.ClusterStatus{Notes: []api.Note{note}}, nil)
	if got := fmt.Sprintf("%s", f.rows); !strings.Contains(got, `"message":"stops slowly"`) {
		t.Errorf("got the rows %s, want the note", got)
	}

	if f.putStatus(api.ClusterStatus{}, shown); len(f.rows) > 0 {
		t.Errorf("got the rows %s, want none", f.rows)
	}
}
