package reconcile

import (
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestNamespaceGetsOnlyItsShareOfWorkers(t *testing.T) {
	q := newQueue(2)
	due := time.Now().Add(-time.Minute)

	for _, name := range []string{"a", "b", "c", "d"} {
		q.schedule(api.Routes.Ref("slow", name), due)
	}

	q.schedule(api.Routes.Ref("shop", "web"), due)

	wantTaken := func(want ...string) {
		t.Helper()

		var got []string
		for ref, delay := q.takeDue(); delay == 0; ref, delay = q.takeDue() {
			got = append(got, ref.Name)
		}

		if !slices.Equal(got, want) {
			t.Fatalf("workers got %v, want %v", got, want)
		}
	}

	wantTaken("a", "b", "web")

	q.schedule(api.Routes.Ref("slow", "d"), due) // it keeps its place
	wantTaken()

	q.done(api.Routes.Ref("slow", "a"), 0)
	wantTaken("c")

	q.done(api.Routes.Ref("slow", "b"), 0)
	wantTaken("d")
}
