package apiserver

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive/archivetest"
)

const debugPath = "/v1/namespaces/default/pods/web/debug?command=sh&image="

// debugAgent is an agent that answers with the path and the ticket of the request.
type debugAgent struct{}

func (debugAgent) RoundTrip(r *http.Request) (*http.Response, error) {
	body := r.URL.Path + " ticket=" + r.URL.Query().Get("ticket")
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(body))}, nil
}

// addDebugPod runs the pod web on w4, which has no loaded images.
func (c imageCluster) addDebugPod() {
	makePod(c.T, c.client, "web", "10m", "16Mi")
	bindPod(c.T, c.client, "web", "w4")
	c.tunnels.nodes["w4"].Transport = debugAgent{}
}

func TestDebugImageFollowsTheRulesOfTheNamespace(t *testing.T) {
	runImageCluster(t, func(c imageCluster) {
		c.send("", "POST", "/v1/namespaces/default/images",
			strings.NewReader(string(archivetest.Build("r.example/own:1"))), isLoaded)
		c.addDebugPod()
		makeNamespace(c.T, c.client, "default", api.NamespaceSpec{Allow: &api.Allow{Registries: []string{"r.example"}}})

		auditor := &testAuditor{}
		c.server.cfg.Audit = auditor

		for _, test := range []struct{ as, image, want, wantEntry string }{
			{"", "r.example/tools:1", "/debug ticket=", `"command":"sh","image":"r.example/tools:1","outcome":"done"`},
			{"", "busybox", "allows only images from [r.example]", `"image":"busybox","outcome":"denied"`},
			{"", "r.example/own:1", "was loaded by the team", `"outcome":"denied"`},
			{"", "", "image: required", `"outcome":"failed"`},
			{"", "r.example/a%20b", "is not an image reference", `"outcome":"failed"`},
			{"shop", "r.example/tools:1", "403", `"image":"r.example/tools:1","outcome":"denied"`},
		} {
			c.send(test.as, "POST", debugPath+test.image, nil, test.want)

			if _, entries := auditor.take(); !strings.Contains(entries, test.wantEntry) {
				c.Errorf("image %q: got the entries\n%swant %s", test.image, entries, test.wantEntry)
			}
		}
	})
}

func TestTicketGivesOneNodeOneLoadedImage(t *testing.T) {
	runImageCluster(t, func(c imageCluster) {
		wantResponse(c.T, c.server, ann, "POST", "/v1/images", string(archivetest.Build("tools:1")), 200, isLoaded)
		c.load("shop", archivetest.Build("private:1"), isLoaded)
		c.addDebugPod()

		findTicket := func(image string) string {
			_, body := call(c.server, ann, "POST", debugPath+image, "")
			_, ticket, _ := strings.Cut(body, "ticket=")

			return ticket
		}

		if got := findTicket("private:1&ticket=mine"); got != "" {
			c.Errorf("got the ticket %q for the image of another namespace, want none", got)
		}

		w4 := state.Identity{Role: state.RoleNode, Name: "w4"}
		w5 := state.Identity{Role: state.RoleNode, Name: "w5"}
		makeNode(c.T, c.client, "w5", "1", "1Gi")

		archive := "/archive?ticket=" + findTicket("tools:1")
		tools := "/v1/namespaces/default/images/" + c.find("default", "tools:1").Meta.Name + archive
		private := "/v1/namespaces/shop/images/" + c.find("shop", "private:1").Meta.Name + archive

		wantResponse(c.T, c.server, w4, "GET", tools, "", 200, "from w")
		wantResponse(c.T, c.server, w4, "GET", private, "", 403, "has no pod")
		wantResponse(c.T, c.server, w5, "GET", tools, "", 403, "has no pod")
	})
}
