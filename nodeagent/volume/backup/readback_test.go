//go:build linux

package backup

import (
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
)

func addWorker(k *Keeper, name string) *worker {
	v := &api.Volume{Meta: api.Meta{Namespace: "shop", Name: name}}
	v.Status.Backup.Repository = "/backups/shop/" + name
	v.Status.Backup.ReadBack = api.ReadBack{At: noon, Part: 2, Parts: 3}

	w := k.newWorker(v)
	k.workers[w.ref] = w

	return w
}

func TestDamageThatARestoreMeetsIsReadBackOnce(t *testing.T) {
	k := New(Config{Log: hclog.NewNullLogger()})
	owner, other := addWorker(k, "data"), addWorker(k, "other")
	repo := &repository{name: "/backups/shop/data"}

	k.reportDamage(repo, restic.ErrUnreachable)

	if got := owner.status.ReadBack; got.At.IsZero() {
		t.Errorf("after another failure: got %+v, want no request", got)
	}

	k.reportDamage(repo, restic.ErrDamaged)

	if got := owner.status.ReadBack; !got.At.IsZero() || got.Parts != 1 || other.status.ReadBack.At.IsZero() {
		t.Errorf("got %+v and %+v, want a request for all of the first repository", got, other.status.ReadBack)
	}

	owner.status.ReadBack.At = noon // the repair has failed
	k.reportDamage(repo, restic.ErrDamaged)

	if got := owner.status.ReadBack; got.At.IsZero() {
		t.Errorf("after a failed repair: got %+v, want no further request", got)
	}
}

func TestWayBackIsTheBackupBeforeTheFirstUnconfirmedChange(t *testing.T) {
	a := attempt{worker: addWorker(New(Config{Log: hclog.NewNullLogger()}), "data")}

	for _, step := range []struct{ lastGood, keep, want string }{{"a", "", "a"}, {"b", "", "a"}, {"c", "a", "c"}} {
		a.status.LastGood.ID = step.lastGood
		a.volume.Status.Intent.Keep = step.keep
		a.recordChange()

		if got := a.status.ChangedAfter.ID; got != step.want {
			t.Errorf("%+v: got %q", step, got)
		}
	}
}
