package batch

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func newPod(name, revision string) *api.Pod {
	return &api.Pod{Meta: api.Meta{Namespace: "default", Name: name}, Spec: api.PodSpec{Revision: revision}}
}

// TestCreatePodsNamesKind checks the references of writes that create several pods. Controllers wait for
// their own writes by kind.
func TestCreatePodsNamesKind(t *testing.T) {
	writes := CreatePods([]*api.Pod{newPod("web-a-1", "a"), newPod("web-a-2", "a"), newPod("web-b-1", "b")})
	if len(writes) != 2 || writes[0].Ref != api.Pods.Ref("default", "web-a-1") ||
		writes[1].Ref != api.Pods.Ref("default", "web-b-1") {
		t.Errorf("got writes %+v, want one of kind Pod for each revision", writes)
	}
}

// TestWritesAreSplit checks that an app with many large pods can start, although the API limits the size of
// a request and the store that of a transaction.
func TestWritesAreSplit(t *testing.T) {
	pods := make([]*api.Pod, 300)
	var single []Write
	for i := range pods {
		pods[i] = newPod(fmt.Sprint("web-a-", i), "a")
		pods[i].Spec.Env = map[string]string{"SCRIPT": strings.Repeat("x", 100_000)}
		single = append(single, Create(api.Pods, pods[i]))
	}

	for name, writes := range map[string][]Write{"CreatePods": CreatePods(pods), "Create": single} {
		t.Run(name, func(t *testing.T) {
			created := 0
			for part := range splitWrites(writes, nil) {
				size := 0
				for _, w := range part {
					objects, bytes := w.size()
					created += objects
					size += bytes
				}

				if size > api.MaxRequest {
					t.Errorf("a transaction writes %d bytes, want at most %d", size, api.MaxRequest)
				}
			}

			if created != len(pods) {
				t.Errorf("%d pods are created, want %d", created, len(pods))
			}
		})
	}
}

// TestLastWritesStayTogether checks that the status of a rollback is written with the config that it restores,
// however many pods stop before them.
func TestLastWritesStayTogether(t *testing.T) {
	status := Write{Ref: api.Apps.Ref("default", "web")}
	restore := Write{Ref: api.Configs.Ref("default", "web")}

	for stops := range 2*maxObjects + 1 {
		writes := append(make([]Write, stops), status, restore)
		parts := slices.Collect(splitWrites(writes, []api.BatchPrecondition{{Ref: status.Ref}}))

		if got := len(slices.Concat(parts...)); got != len(writes) {
			t.Fatalf("the parts have %d writes, want %d", got, len(writes))
		}

		if want := (len(writes)-1)/maxObjects + 1; len(parts) != want {
			t.Fatalf("%d writes have %d parts, want %d", len(writes), len(parts), want)
		}

		if len(parts[len(parts)-1]) < 2 {
			t.Fatalf("after %d stops, the status and the config are in two parts", stops)
		}
	}
}
