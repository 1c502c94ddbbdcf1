// Package basicauth checks passwords against bcrypt hashes, with a bounded share of the CPU.
//
// A hash takes up to a quarter of a second, and anybody can ask for one. So a correct password is hashed only
// once, and all others wait: each client, and then each namespace, has one place in the queue for the workers.
package basicauth

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"net/netip"
	"sync/atomic"

	"golang.org/x/crypto/bcrypt"

	"github.com/clusterd/terraform-provider-clusterd/internal/slots"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/limit"
)

// Users are the accounts of one secret.
type Users struct {
	accounts map[string]*account
	// decoy is checked for unknown users, so that the time of a refusal does not show who exists.
	decoy account
}

type account struct {
	hash     string
	accepted atomic.Pointer[[sha256.Size]byte] // digest of the last correct password
}

// NewUsers returns the users with the given bcrypt hashes.
func NewUsers(hashes map[string]string) *Users {
	u := &Users{accounts: make(map[string]*account, len(hashes))}
	for name, hash := range hashes {
		u.accounts[name] = &account{hash: hash}
		u.decoy.hash = max(u.decoy.hash, hash)
	}

	return u
}

// hasAccepted reports whether the digest is that of the last correct password.
func (a *account) hasAccepted(digest [sha256.Size]byte) bool {
	accepted := a.accepted.Load()
	return accepted != nil && subtle.ConstantTimeCompare(accepted[:], digest[:]) == 1
}

// Percentages of the free places for waiting requests that one party can take.
const (
	clientShare    = 20
	namespaceShare = 50
)

var errQueueFull = errors.New("too many logins wait already")

// Checker checks the passwords of all routes.
type Checker struct {
	waitingClients    *limit.Shares[netip.Addr]
	waitingNamespaces *limit.Shares[string]

	clients, namespaces slots.Pool // one slot for each
	workers             chan struct{}
	compare             func(hash, password []byte) error
}

// NewChecker returns a Checker that computes at most the given number of hashes at a time, and lets at most
// maxWaiting requests wait for one. Waiting requests hold slots of the edge that all routes need.
func NewChecker(workers, maxWaiting int) *Checker {
	return &Checker{
		waitingClients:    limit.NewShares[netip.Addr](maxWaiting),
		waitingNamespaces: limit.NewShares[string](maxWaiting),
		workers:           make(chan struct{}, workers),
		compare:           bcrypt.CompareHashAndPassword,
	}
}

// Check reports whether a user has the password. It fails if the queue is full, or ctx ends before it is the
// client's turn.
func (c *Checker) Check(
	ctx context.Context, users *Users, user, password, namespace string, client netip.Addr,
) (bool, error) {
	a, isKnown := users.accounts[user]
	if !isKnown {
		a = &users.decoy
	}

	digest := sha256.Sum256([]byte(a.hash + password)) // the hash is the salt
	if a.hasAccepted(digest) {
		return true, nil
	}

	release, err := c.acquire(ctx, namespace, client)
	if err != nil {
		return false, fmt.Errorf("wait for the CPU to check a password: %w", err)
	}
	defer release()

	if a.hasAccepted(digest) { // browsers send several requests at once
		return true, nil
	}

	isCorrect := c.compare([]byte(a.hash), []byte(password)) == nil && isKnown
	if isCorrect {
		a.accepted.Store(&digest)
	}

	return isCorrect, nil
}

// acquire waits for a worker. Callers must call release unless there is an error.
func (c *Checker) acquire(ctx context.Context, namespace string, client netip.Addr) (release func(), _ error) {
	hasPlace := c.waitingClients.Acquire(client, clientShare)
	if !hasPlace {
		return nil, errQueueFull
	}

	defer c.waitingClients.Release(client)

	hasPlace = c.waitingNamespaces.Acquire(namespace, namespaceShare)
	if !hasPlace {
		return nil, errQueueFull
	}

	defer c.waitingNamespaces.Release(namespace)

	releaseClient, err := c.clients.Acquire(ctx, namespace+"/"+client.String(), nil)
	if err != nil {
		return nil, err
	}

	releaseNamespace, err := c.namespaces.Acquire(ctx, namespace, nil)
	if err != nil {
		releaseClient()
		return nil, err
	}

	leaveQueue := func() {
		releaseNamespace()
		releaseClient()
	}

	select {
	case c.workers <- struct{}{}:
		return func() {
			<-c.workers
			leaveQueue()
		}, nil
	case <-ctx.Done():
		leaveQueue()
		return nil, ctx.Err()
	}
}
