package admission

import (
	"errors"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Each rejection has one of two classes. If a change of another object resolves it, it has an
// api.Blocker: plans warn about it, and applies wait. Otherwise the request itself is wrong.
// TestEveryRejectionHasAClass lists those.

// PostponeBlocked returns the result of a check. In a plan, it records a rejection that has a
// blocker in t.Blocked instead, so that the remaining checks run, too.
func (t *Txn) PostponeBlocked(err error) error {
	e, ok := errors.AsType[*api.Error](err)
	if !t.IsPlan || !ok || e.Blocker == nil {
		return err
	}

	t.Blocked = append(t.Blocked, e)

	return nil
}
