package explain

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestFullDiskNamesTheTeamWithTheLargestImages(t *testing.T) {
	node := &api.Node{Meta: api.Meta{Name: "w1"}}
	node.Status.Health.Verdict = api.VerdictReady
	node.Status.Volumes.Free = "1Mi"

	objects := []api.Any{node}

	for namespace, size := range map[string]int64{"blog": 1 << 20, "shop": 9 << 20} {
		objects = append(objects, &api.Image{
			Meta:   api.Meta{Namespace: namespace},
			Spec:   api.ImageSpec{Parts: []api.ImagePart{{Size: size}}},
			Status: api.ImageStatus{Nodes: []string{"w1"}},
		})
	}

	const want = "namespace shop take 9Mi"

	got := listProblems(newCluster(time.Now(), objects...))
	if len(got) != 1 || !strings.Contains(got[0].Detail, want) {
		t.Errorf("got %+v, want one problem with %q", got, want)
	}
}
