package agent

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestWaitDrainedLastsUntilTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var timeout string

		server := client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			timeout = r.URL.Query().Get("timeout")

			fmt.Fprint(w, `{"drained":false}`)
		}))

		ctx, cancel := context.WithTimeout(t.Context(), 23*time.Second)
		defer cancel()

		_, err := control{server}.WaitDrained(ctx, &api.Pod{Meta: api.Meta{Namespace: "default", Name: "web-1"}})
		if timeout != "22.75s" || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got the timeout %q and the error %v, want 22.75s and an exceeded deadline", timeout, err)
		}
	})
}
