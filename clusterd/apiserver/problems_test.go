package apiserver

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// TestProblemHistory checks when records are written, and who may read them.
func TestProblemHistory(t *testing.T) { bubble(t, testProblemHistory) }

func testProblemHistory(t *testing.T, s *Server, _ *client.Client) {
	record := func(objects ...api.Ref) {
		var report explain.Report
		for _, object := range objects {
			report.Problems = append(report.Problems, api.Finding{Object: object, Detail: "+detail"})
		}

		if err := s.Problems(0).Record(t.Context(), report); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Hour)
	}

	record(api.Apps.Ref("shop", "former")) // of an earlier namespace with this name
	put(t, s, "/v1/namespaces/shop", `{"spec":{}}`, 201)

	broken := []api.Ref{api.Apps.Ref("shop", "web"), api.Apps.Ref("default", "api"), api.Nodes.Ref("", "w1")}
	record(broken...)

	before := s.Revision()
	record(broken...)

	if got := s.Revision() - before; got != 0 {
		t.Errorf("lasting problems: got %d writes, want none", got)
	}

	record(broken[2])

	all := must(createToken(s, "all", []api.Rule{rule("*", "apps nodes", "read")}))(t)
	team := must(createToken(s, "team", []api.Rule{rule("shop", "apps pods images", "read")}))(t)
	writer := must(createToken(s, "writer", []api.Rule{rule("*", "*", "write")}))(t)

	for _, test := range []struct{ token, query, want string }{
		{all, "", "api former w1+detail web"},
		{all, "?namespace=default", "api w1+detail"},
		{all, "?name=web", "web"},
		{all, "?since=90m", "api w1+detail web"},
		{all, "?since=1m", "w1+detail"},
		{team, "", "web+detail"},
		{writer, "", ""},
	} {
		w := attempt{method: "GET", path: "/v1/problems" + test.query}.send(s, test.token)

		var found api.RecordedProblems
		if err := json.Unmarshal(w.Body.Bytes(), &found); err != nil || w.Code != 200 {
			t.Fatalf("got %d %s", w.Code, w.Body)
		}

		var names []string
		for _, r := range found.Items {
			names = append(names, r.Problem.Object.Name+r.Problem.Detail)
		}

		slices.Sort(names)

		if got := strings.Join(names, " "); got != test.want {
			t.Errorf("%q: got %q, want %q", test.query, got, test.want)
		}
	}
}
