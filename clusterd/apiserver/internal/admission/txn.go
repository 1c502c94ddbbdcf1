// Package admission admits, charges, deletes and plans objects by the rules of their kinds.
//
// PutSpec, PutStatus, DeleteObject and PlanWrite are the same for all kinds. What differs is in one Rules value
// for each kind, such as volumeRules in volume.go. rules.go registers them.
//
// Each check reads its data through a transaction. If the data changes before the commit,
// the write is planned again.
//
// All kinds share one package, because their rules use each other: a pod binds volumes, and a volume stops pods.
//
// A preview is a namespace that inherits quota and allow from another one, its template. CI pipelines get the verb
// preview, because the right to write namespaces would let them allow themselves anything.
package admission

import (
	"context"
	"errors"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/ipam"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/changes"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/space"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/slots"
)

// Admission commits writes that pass the rules of their kinds.
type Admission struct {
	Committer *state.Committer
	Networks  ipam.Networks
	Keys      *keyring.Keyring
	Space     *space.Monitor
	Registry  Registry   // if nil, only the digests of loaded images can be resolved
	Queries   slots.Pool // of the queries to registries
	// RemoveServer checks whether a Server can be deleted, and stages the changes that its
	// deletion requires.
	RemoveServer func(*Txn, *state.Object) error
	// Changes counts the size of the records of changes that were committed.
	Changes *changes.Log
	// IdentityIssuer is the claim iss of the identity tokens of pods.
	IdentityIssuer string
	// Version is that of this server, for messages.
	Version string
}

// Txn is a transaction with the resources that its writes have reserved so far. The writes of one batch share a Txn, so
// together they cannot exceed a limit either. A pod "borrows" if it uses the CPU and memory that are reserved for
// another pod, its lender.
type Txn struct {
	*state.Txn
	admission   *Admission
	boundLoad   map[string]state.Load // by node: requests of bound pods minus those of removed pods
	borrowers   map[string]state.Load // requests of bound pods that borrow, by the UID of their lender
	removedPods map[string]bool       // by key; a pod may be created again under the same key
	hostPorts   map[hostPort]string   // value: the pod that was bound with the port
	createdPods map[string]api.Charge // quota used by pods that this transaction creates, by key of their app or job
	appPods     map[string]int64      // by key of the apps that get pods: how many of their pods have not ended
	isDryRun    bool
	Digests     ImageDigests
	images      imageChanges

	boundDevices map[string]api.Devices // by node: those of the pods that this transaction binds; may be nil

	createsOneOff bool // it creates a one-off pod, which is charged itself and so skips checkDerivedWrite

	// rulesOf is RulesOf. Rules must call this field, because a direct call is an initialization cycle.
	rulesOf func(*state.Kind) *Rules

	// isPlan is set when a write is only forecast, as in PlanWrite; it is unrelated to the callbacks named plan. It
	// makes checks go on after a rejection that another object can resolve. Such a transaction must not be committed.
	isPlan  bool
	Blocked []*api.Error // the rejections of a plan so far
}

// Begin returns a transaction on snap that the caller commits.
func (a *Admission) Begin(snap *state.Snapshot, by state.Caller) *Txn {
	return a.newTxn(state.NewTxn(snap, by), nil)
}

// newTxn wraps t. known contains the digests that registries returned to earlier attempts.
func (a *Admission) newTxn(t *state.Txn, known digestResults) *Txn {
	return &Txn{
		Txn:         t,
		admission:   a,
		rulesOf:     RulesOf,
		Digests:     ImageDigests{results: known},
		boundLoad:   map[string]state.Load{},
		borrowers:   map[string]state.Load{},
		removedPods: map[string]bool{},
		hostPorts:   map[hostPort]string{},
		createdPods: map[string]api.Charge{},
		appPods:     map[string]int64{},
	}
}

// Commit runs plan and writes what it staged, see state.Committer.Commit. In the same transaction,
// it records the changes that users make to declared objects. If plan needs
// image digests that are not known, Commit queries the registries and runs plan again.
func (a *Admission) Commit(ctx context.Context, by state.Caller, plan func(*Txn) error) (int64, error) {
	return a.withDigests(ctx, plan, func(stage func(*state.Txn) error) (int64, error) {
		size := 0 // bytes of the change record that the last attempt has staged
		recorded := func(t *state.Txn) error {
			size = 0

			if err := stage(t); err != nil {
				return err
			}

			if !a.Space.IsFull() {
				size = changes.Record(t)
			}

			return nil
		}

		revision, err := a.Committer.Commit(ctx, by, recorded)

		// During the retry, Space.IsFull is true. So the write omits the record of its changes, and may fit.
		if errors.Is(err, store.ErrFull) {
			a.Space.RetryAsFull(ctx, func() { revision, err = a.Committer.Commit(ctx, by, recorded) })
		}

		if size > 0 { // also after an error: a write that timed out may have been committed
			a.Changes.CountWritten(size)
		}

		return revision, err
	})
}

// DryRun runs plan on the newest state and changes nothing.
func (a *Admission) DryRun(ctx context.Context, by state.Caller, plan func(*Txn) error) (int64, error) {
	marked := func(t *Txn) error {
		t.isDryRun = true
		return plan(t)
	}

	return a.withDigests(ctx, marked, func(stage func(*state.Txn) error) (int64, error) {
		return a.Committer.DryRun(ctx, by, stage)
	})
}

// withDigests repeats a commit or dry run until plan has all image digests that it needs. In each round:
//  1. run passes stage to the Committer, which calls it for each attempt.
//  2. stage wraps the attempt in a Txn with the digests known so far, and calls plan.
//  3. If plan has asked for an unknown digest, its result is discarded, even an error. The registries are queried,
//     and the next round begins.
//
// plan cannot query the registries itself, because all writes of the server wait while it runs.
func (a *Admission) withDigests(
	ctx context.Context, plan func(*Txn) error, run func(stage func(*state.Txn) error) (int64, error),
) (int64, error) {
	var known digestResults
	for {
		var last *Txn
		revision, err := run(func(t *state.Txn) error {
			last = a.newTxn(t, known)

			err := plan(last)
			if len(last.Digests.missing) > 0 {
				return errDigestsMissing
			}

			return err
		})

		// last is nil if run has failed before it called plan.
		if err == nil || last == nil || len(last.Digests.missing) == 0 {
			return revision, err
		}

		known = a.queryRegistries(ctx, last)
	}
}
