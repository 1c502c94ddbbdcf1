package agent

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A deleted node logs once that the servers reject it. Unreachable servers are not an
// error.
func TestDeletedNodeLogsError(t *testing.T) {
	for name, test := range map[string]struct {
		err    error
		errors int
	}{
		"deleted": {api.Errorf(api.Unauthenticated, "node w1 was deleted: join it again with a new token"), 1},
		"away":    {errors.New("connection refused"), 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var out bytes.Buffer
				tries := 0
				log := hclog.New(&hclog.LoggerOptions{Output: &out, Level: hclog.Info})

				retryUntilDone(t.Context(), log, "follow pods", func(context.Context) error {
					tries++
					if tries < 5 {
						return test.err
					}

					return nil
				})

				got := strings.Count(out.String(), "[ERROR]")
				lacksCause := got > 0 && !strings.Contains(out.String(), test.err.Error())

				if got != test.errors || lacksCause {
					t.Errorf("%d errors, want %d:\n%s", got, test.errors, out.String())
				}
			})
		})
	}
}
