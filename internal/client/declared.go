package client

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Declared is an object with its spec as raw JSON. Fields that this program does not know
// survive a read and a write.
type Declared struct {
	Kind string          `json:"kind,omitempty"`
	Meta api.Meta        `json:"meta"`
	Spec json.RawMessage `json:"spec"`
}

// GetDeclared returns one object with its spec as raw JSON.
func (k *Editor[O]) GetDeclared(ctx context.Context, namespace, name string) (*Declared, error) {
	o := new(Declared)
	if err := k.client.Call(ctx, http.MethodGet, k.path(namespace, name), nil, nil, o); err != nil {
		return nil, err
	}

	return o, nil
}

// ReplaceDeclared replaces spec and labels if the object still has this generation.
func (k *Editor[O]) ReplaceDeclared(ctx context.Context, o *Declared, generation int64) (O, error) {
	return k.replace(ctx, o, generation, nil)
}

// RestoreRollout is ReplaceDeclared with the spec of an earlier rollout of an app or job, given by
// its number. The object gets the image digests of that rollout, wherever the tags point now.
func (k *Editor[O]) RestoreRollout(ctx context.Context, o *Declared, generation, rollout int64) (O, error) {
	return k.replace(ctx, o, generation, url.Values{"rollout": {strconv.FormatInt(rollout, 10)}})
}

// DryRunRestore is RestoreRollout, but stores nothing.
func (k *Editor[O]) DryRunRestore(ctx context.Context, o *Declared, generation, rollout int64) (O, error) {
	return k.replace(ctx, o, generation, url.Values{"rollout": {strconv.FormatInt(rollout, 10)}, "dry_run": {"true"}})
}

// RefreshImages is ReplaceDeclared, and also resolves the digests of all image tags again.
// The generation stays the same if no digest changed.
func (k *Editor[O]) RefreshImages(ctx context.Context, o *Declared, generation int64) (O, error) {
	return k.replace(ctx, o, generation, url.Values{"images": {"resolve"}})
}

func (k *Editor[O]) replace(ctx context.Context, o *Declared, generation int64, query url.Values) (O, error) {
	o.Kind = k.kind.Name
	return k.send(ctx, &o.Meta, "", ifMatch(generation), query, o)
}
