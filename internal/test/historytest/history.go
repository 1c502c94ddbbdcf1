// Package historytest checks the consistency of a cluster while servers fail. It records
// the requests and responses of clients, and checks that they are linearizable and that no
// acknowledged write is lost.
//
// A request without a response may be executed at any later time, or never. The objects are
// tokens with an unusable hash, because no controller changes them.
package historytest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// register is the state of one object.
type register struct {
	generation int64 // 0 if it does not exist
	value      string
}

// verb is the kind of a call.
type verb string

const (
	verbGet     verb = "get"
	verbCreate  verb = "create"
	verbReplace verb = "replace"
	verbDelete  verb = "delete"
	// verbKeep is chosen like the others, and then creates an object that is never deleted.
	verbKeep verb = "keep"
)

// verbs has each verb as often as clients should choose it.
var verbs = []verb{verbGet, verbGet, verbCreate, verbReplace, verbDelete, verbKeep, verbKeep, verbKeep}

// call is a request for one object.
type call struct {
	verb       verb
	name       string
	generation int64 // required generation for replace
	value      string
}

// reply is the result of a call.
type reply struct {
	code    api.Code // 0 on success
	unknown bool     // there was no response, so the request may have been executed
	result  register // of verbGet
}

func (r reply) isAcknowledged() bool { return !r.unknown && r.code == 0 }

// objects is the model of the API's contract: it defines which replies are possible in a
// state.
var objects = porcupine.Model{
	Partition:         partitionByObject,
	Init:              func() any { return register{} },
	Step:              applyCall,
	DescribeOperation: func(input, output any) string { return fmt.Sprintf("%+v -> %+v", input, output) },
}

func partitionByObject(history []porcupine.Operation) (parts [][]porcupine.Operation) {
	byName := map[string][]porcupine.Operation{}
	for _, op := range history {
		name := op.Input.(call).name
		byName[name] = append(byName[name], op)
	}

	for _, part := range byName {
		parts = append(parts, part)
	}

	return parts
}

// forgetUnreadValues returns the history of one object without the values that no call has read. The verdict is the
// same, but the check visits far fewer states: each order of the calls without a response would lead to its own.
func forgetUnreadValues(history []porcupine.Operation) []porcupine.Operation {
	isRead := map[string]bool{}
	for _, op := range history {
		isRead[op.Output.(reply).result.value] = true
	}

	history = slices.Clone(history)
	for i, op := range history {
		if in := op.Input.(call); !isRead[in.value] {
			in.value = ""
			history[i].Input = in
		}
	}

	return history
}

// applyCall reports whether a reply is possible in a state, and returns the state after the call.
func applyCall(state, input, output any) (bool, any) {
	current := state.(register)
	in := input.(call)
	out := output.(reply)

	next := current
	isAllowed := false
	switch in.verb {
	case verbCreate:
		isAllowed = current.generation == 0
		next = register{1, in.value}
	case verbReplace:
		isAllowed = current.generation == in.generation
		next = register{in.generation + 1, in.value}
	case verbDelete:
		isAllowed = current.generation != 0
		next = register{}
	case verbGet:
		return out.unknown || out.result == current, current
	}

	switch {
	// A write without a response fits every state, and takes effect if it is allowed. It has no end time, so the check
	// can also put it last, as if it had never run. A write with an error fits only where it is not allowed.
	case out.unknown && !isAllowed:
		return true, current
	case out.unknown, out.code == 0:
		return isAllowed, next
	}

	return !isAllowed, current
}

// History records the calls of all clients. The zero value is an empty history.
type History struct {
	Every time.Duration // interval between two calls of a client; by default random, up to 10 ms

	once     sync.Once
	epoch    time.Time
	round    atomic.Int64
	powerOff atomic.Bool // see SetPower
	mu       sync.Mutex
	ops      []porcupine.Operation
	kept     []string // acknowledged objects that are never deleted
	writes   int      // number of acknowledged writes

	unanswered map[string]int // by object: its writes that are in flight, or have an unknown result
}

// maxUnanswered limits the unanswered writes of one object; clients only read an object that has so many. Each one
// doubles the time of the check, and an outage of a few seconds would leave dozens.
const maxUnanswered = 6

func (h *History) now() time.Duration {
	h.once.Do(func() { h.epoch = time.Now() })
	return time.Since(h.epoch)
}

// NextRound makes the clients continue with other objects. Call it after each fault, which may have left the
// current ones read-only (see maxUnanswered).
func (h *History) NextRound() { h.round.Add(1) }

// SetPower tells whether the servers have power. A machine without power answers
// nothing, but a simulated one may: after the kernel has shut a file system down, a sync
// that was in progress can still report success. Answers without power count as unknown,
// and a watch resumes after the last event that it received with power.
func (h *History) SetPower(on bool) { h.powerOff.Store(!on) }

// RunClient sends random requests until ctx ends. cl must not use ctx, so that the last
// request gets its response.
func (h *History) RunClient(ctx context.Context, cl *client.Client, id int) {
	random := rand.New(rand.NewPCG(1, uint64(id)))

	// The generation of each object as this client last saw it, for its next replace.
	known := map[string]int64{}

	var tick <-chan time.Time
	if h.Every > 0 {
		t := time.NewTicker(h.Every)
		defer t.Stop()
		tick = t.C
	}

	for n := 0; ctx.Err() == nil; n++ {
		in := call{name: fmt.Sprintf("tr%d-%d", h.round.Load(), random.IntN(5)), value: fmt.Sprintf("%d-%d", id, n)}
		in.verb = verbs[random.IntN(len(verbs))]

		switch in.verb {
		case verbReplace:
			in.generation = max(known[in.name], 1) // a guess if unknown; in the model, 0 means no object
		case verbKeep:
			in.verb = verbCreate
			in.name = fmt.Sprintf("keep-%d-%d", id, n)
		}

		if in.verb != verbGet && !h.reserveWrite(in.name) {
			in.verb = verbGet
		}

		if out, ok := h.record(ctx, cl, id, in); ok {
			switch {
			case in.verb == verbGet:
				known[in.name] = out.result.generation
			case in.verb == verbCreate && out.isAcknowledged():
				known[in.name] = 1
			case in.verb == verbReplace && out.isAcknowledged():
				known[in.name] = in.generation + 1
			default:
				delete(known, in.name)
			}
		}

		if tick != nil {
			<-tick
		} else {
			time.Sleep(time.Duration(random.IntN(10)) * time.Millisecond)
		}
	}
}

// reserveWrite counts a write as unanswered, or returns false if its object has too many.
func (h *History) reserveWrite(name string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.unanswered[name] >= maxUnanswered {
		return false
	}

	if h.unanswered == nil {
		h.unanswered = map[string]int{}
	}

	h.unanswered[name]++

	return true
}

// record executes a call, and reports whether it has added the call to the history. A read without a response is
// omitted, since it proves nothing.
func (h *History) record(ctx context.Context, cl *client.Client, id int, in call) (reply, bool) {
	from := h.now()
	out := execute(ctx, cl, in)
	if h.powerOff.Load() {
		out = reply{unknown: true}
	}

	to := h.now().Nanoseconds()
	if out.unknown {
		if in.verb == verbGet {
			return out, false
		}

		to = math.MaxInt64
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	h.ops = append(h.ops, porcupine.Operation{
		ClientId: id,
		Input:    in,
		Call:     from.Nanoseconds(),
		Output:   out,
		Return:   to,
	})
	if in.verb != verbGet && !out.unknown {
		h.unanswered[in.name]--
	}

	if in.verb != verbGet && out.isAcknowledged() {
		h.writes++
		if strings.HasPrefix(in.name, "keep-") {
			h.kept = append(h.kept, in.name)
		}
	}

	return out, true
}

// execute executes a call. Values are never repeated, since an update without a change does not
// create a generation.
func execute(ctx context.Context, cl *client.Client, in call) reply {
	tokens := client.Of(cl, api.Tokens)
	token := &api.Token{
		Meta: api.Meta{Name: in.name},
		Spec: api.TokenSpec{Roles: []string{api.RoleAdmin}, Hash: strings.Repeat("0", 64), Description: in.value},
	}
	var err error
	switch in.verb {
	case verbCreate:
		_, err = tokens.Create(ctx, token)
	case verbReplace:
		_, err = tokens.Replace(ctx, token, in.generation)
	case verbDelete:
		err = tokens.Delete(ctx, "", in.name, "")
	case verbGet:
		var o *api.Token

		o, err = tokens.Get(ctx, "", in.name)
		if err == nil {
			return reply{result: register{o.Meta.Generation, o.Spec.Description}}
		}

		if api.Is(err, api.NotFound) {
			return reply{}
		}
	}

	// The client has retried after an attempt without a response, whose own write may be the cause of this error.
	if e, ok := errors.AsType[*api.Error](err); ok && e.Uncertain {
		return reply{unknown: true}
	}

	switch code := api.CodeOf(err); code {
	case 0, api.Conflict, api.Precondition, api.NotFound:
		return reply{code: code}
	}

	return reply{unknown: true}
}

// Writes returns the number of acknowledged writes.
func (h *History) Writes() int {
	h.mu.Lock()
	defer h.mu.Unlock()

	return h.writes
}

// LongestOutage returns the longest time without an acknowledged write after since.
func (h *History) LongestOutage(since time.Time) (longest time.Duration) {
	last := h.now() - time.Since(since)
	now := h.now()

	h.mu.Lock()
	defer h.mu.Unlock()

	for _, op := range h.ops { // sorted by the end of the call, except for calls without one
		at := time.Duration(op.Return)
		if op.Input.(call).verb == verbGet || !op.Output.(reply).isAcknowledged() || at < last {
			continue
		}

		longest = max(longest, at-last)
		last = at
	}

	return max(longest, now-last)
}

// checkTimeout only ends a search that would take forever. One that needs seconds takes minutes on a busy machine.
const checkTimeout = 5 * time.Minute

// Check fails the test if the history is not linearizable. Call it after all clients have
// ended.
func (h *History) Check(t testing.TB) {
	t.Helper()

	unknown := 0
	for _, op := range h.ops {
		if op.Output.(reply).unknown {
			unknown++
		}
	}

	t.Logf("%d calls, %d acknowledged writes, %d calls with unknown result", len(h.ops), h.writes, unknown)

	for _, part := range objects.Partition(h.ops) {
		got := porcupine.CheckOperationsTimeout(objects, forgetUnreadValues(part), checkTimeout)
		if got == porcupine.Ok {
			continue
		}

		t.Errorf("the check of the history of %s: got %s, want linearizable", part[0].Input.(call).name, got)
		slices.SortFunc(part, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })

		for _, op := range part {
			until := "…"
			if op.Return < math.MaxInt64 {
				until = time.Duration(op.Return).Round(time.Millisecond).String()
			}

			t.Logf("%s to %s: %s",
				time.Duration(op.Call).Round(time.Millisecond), until, objects.DescribeOperation(op.Input, op.Output))
		}

		return
	}
}

// CheckKept fails the test if an acknowledged object does not exist. cl may use any
// server.
func (h *History) CheckKept(t testing.TB, cl *client.Client) {
	t.Helper()

	var all []*api.Token

	// The servers may still be electing a leader after the last fault.
	testkit.EventuallyNoError(t, "the objects are listed", func() (err error) {
		all, _, err = client.Of(cl, api.Tokens).List(t.Context(), "", nil)
		return err
	})

	have := map[string]bool{}
	for _, o := range all {
		have[o.Meta.Name] = true
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	for _, name := range h.kept {
		if !have[name] {
			t.Errorf("%s was acknowledged, but does not exist", name)
		}
	}

	t.Logf("all %d acknowledged objects exist", len(h.kept))
}
