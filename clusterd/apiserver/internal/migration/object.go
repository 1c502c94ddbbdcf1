package migration

import (
	"cmp"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
	"github.com/clusterd/terraform-provider-clusterd/internal/migrate"
)

// UpgradeAll returns entries of the store in today's shape, in the same order. It returns an error for the first object
// that this build cannot read whole.
func UpgradeAll(entries []store.Entry) ([]store.Entry, error) {
	upgraded := make([]store.Entry, len(entries))
	errs := make([]error, len(entries))

	var workers errgroup.Group
	workers.SetLimit(runtime.GOMAXPROCS(0))

	for i, e := range entries {
		workers.Go(func() error {
			upgraded[i], errs[i] = upgrade(e)
			return nil
		})
	}

	_ = workers.Wait() // errs has the errors, in a fixed order

	return upgraded, cmp.Or(errs...)
}

// upgrade returns an entry in today's shape.
func upgrade(e store.Entry) (store.Entry, error) {
	if strings.HasPrefix(e.Key, keyring.SealedPrefix) {
		e.Value = migrate.UpgradeEnvelope(e.Value)
		return e, nil
	}

	k, ref := state.RefOfKey(e.Key)
	if k == nil {
		return e, nil
	}

	// The cache decodes events only on demand, so status would not warn that the next start fails.
	if k == state.EventRings {
		_, err := state.Decode(e)
		return e, err
	}

	value, err := migrate.Upgrade(reflect.TypeOf(k.New()), e.Value)
	if err != nil {
		return e, fmt.Errorf("decode %s: %w", ref, err)
	}

	if slices.Equal(value, e.Value) {
		return e, checkReadable(k, ref, value)
	}

	if err := checkReadable(k, ref, value); err != nil {
		// A status may have fields that no build knows. A node could give one an earlier name and the wrong type, and
		// so keep all servers from starting.
		if checkReadable(k, ref, e.Value) == nil {
			return e, nil
		}

		return e, err
	}

	o, err := state.Decode(store.Entry{Key: e.Key, Value: value})
	if err != nil {
		return e, err
	}

	// The key changes if a conversion has given the object a namespace or another name.
	return store.Entry{Key: k.Key(o.Meta.Namespace, o.Meta.Name), Value: o.Encode(), Revision: e.Revision}, nil
}

// checkReadable returns an error if an object cannot be decoded, or if a user has declared a field that this build does
// not know. As the leader, a server would create pods without that field, or not enforce a limit.
func checkReadable(k *state.Kind, ref api.Ref, value []byte) error {
	o := k.New()
	if err := wire.Receive(value, o, api.Versions{}); err != nil {
		return fmt.Errorf("decode %s: %w", ref, err)
	}

	if path := findUnknownField(o); path != "" && !k.Info.Derived {
		return fmt.Errorf("%s has the field %s, which is unknown", ref, path)
	}

	return nil
}

// findUnknownField returns the path of a field that a received object has lost, or "".
func findUnknownField(o api.Any) string {
	if unknown := o.GetMeta().Unknown; unknown != nil {
		return unknown.Path
	}

	// Until a release is complete, lost pods of the previous one are created again from its spec.
	if app, isApp := o.(*api.App); isApp {
		healthy := state.Marshal(map[string]any{"spec": api.Deref(app.Status.LastHealthy()).Spec})
		if path := appFields.FindUnknown(healthy); path != "" {
			return path + " in its last healthy release"
		}
	}

	return ""
}

var appFields = wire.FieldsOf(api.Apps.Info().Spec)
