//go:build linux

package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// countedPod contains the fields of a pod that are necessary to count it.
type countedPod struct {
	Meta   struct{ UID string }
	Spec   struct{ Node string }
	Status struct{ Ready bool }
}

// tally counts pods with a watch.
type tally struct {
	pods   int // number of pods to wait for
	counts func(*countedPod) bool
	from   int64 // revision to continue from

	uids map[string]bool // of counted pods
}

// follow watches until enough pods are counted. It continues after an interrupted watch,
// which happens when the machine is too busy to respond to pings.
func (t *tally) follow(ctx context.Context, c *client.Client) error {
	for len(t.uids) < t.pods {
		q := url.Values{"watch": {"true"}, "from": {fmt.Sprint(t.from)}}

		resp, err := c.Do(ctx, client.Request{
			Method: http.MethodGet,
			Path:   client.Path(api.Pods.Info(), "", ""),
			Query:  q,
		})
		if err != nil {
			return err
		}

		err = t.read(resp.Body)
		resp.Body.Close()

		if _, refused := errors.AsType[*api.Error](err); refused || ctx.Err() != nil {
			return fmt.Errorf("watch pods, %d of %d counted: %w", len(t.uids), t.pods, cmp.Or(ctx.Err(), err))
		}
	}

	return nil
}

// read counts pods in the events of one watch. After a Gone error, the next watch starts
// with all existing pods.
func (t *tally) read(body io.Reader) error {
	for d := json.NewDecoder(body); ; {
		var ev struct {
			Type     api.EventType
			Revision int64
			Error    *api.Error
			Object   countedPod
		}
		if err := d.Decode(&ev); err != nil {
			return err
		}

		switch {
		case ev.Error != nil && ev.Error.Code == api.Gone:
			t.from = 0
			return nil
		case ev.Error != nil:
			return ev.Error
		case ev.Type == api.EventBookmark:
			t.from = ev.Revision
			continue
		}

		if t.counts(&ev.Object) {
			t.uids[ev.Object.Meta.UID] = true
		}

		if len(t.uids) == t.pods {
			return nil
		}
	}
}
