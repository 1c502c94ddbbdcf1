package admission

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// WakeApp asks the controller to end the sleep of the app behind a service. It writes at most once for each sleep,
// and does nothing if there is no sleeping app. The caller authorizes the request.
func WakeApp(t *Txn, service api.Ref) error {
	svc, err := state.View[*api.Service](t.Peek(state.Services.Key(service.Namespace, service.Name)))
	if err != nil || svc == nil {
		return err
	}

	old := t.Read(state.Apps.Key(svc.Meta.Namespace, svc.Effective.App))

	app, err := state.View[*api.App](old)
	if err != nil || app == nil {
		return err
	}

	status := &app.Status
	if !status.IsSleeping() || status.Wake.Equal(status.Sleep.Since) {
		return nil
	}

	o := old.Copy()

	o.Status, err = setField(old.Status, status.Sleep.Since, "wake")
	if err != nil {
		return fmt.Errorf("wake %s: %w", old.Ref(), err)
	}

	t.Put(o)

	return nil
}
