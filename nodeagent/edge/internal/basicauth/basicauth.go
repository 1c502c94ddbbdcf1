// Package basicauth checks passwords against bcrypt hashes, with a bounded share of the CPU.
//
// A hash takes up to a quarter of a second, and anybody can ask for one. So a correct password is hashed only
// once, and all others wait in a fair queue.
package basicauth

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
	"net/netip"
	"sync/atomic"

	"golang.org/x/crypto/bcrypt"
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

		// A hash starts with its version and cost, so this takes the slowest one of a version.
		u.decoy.hash = max(u.decoy.hash, hash)
	}

	return u
}

// hasAccepted reports whether the digest is that of the last correct password.
func (a *account) hasAccepted(digest [sha256.Size]byte) bool {
	accepted := a.accepted.Load()
	return accepted != nil && subtle.ConstantTimeCompare(accepted[:], digest[:]) == 1
}

// Checker checks the passwords of all routes.
type Checker struct {
	queue   *queue
	compare func(hash, password []byte) error
}

// NewChecker returns a Checker that computes at most the given number of hashes at a time, and lets at most
// maxWaiting requests wait for one. Waiting requests hold slots of the edge that all routes need.
func NewChecker(workers, maxWaiting int) *Checker {
	return &Checker{queue: newQueue(workers, maxWaiting), compare: bcrypt.CompareHashAndPassword}
}

// Check reports whether a user has the password. It fails if the queue is full, or ctx ends before it is the
// client's turn.
func (c *Checker) Check(
	ctx context.Context, users *Users, user, password, namespace string, client netip.Addr,
) (isCorrect bool, _ error) {
	a, isKnown := users.accounts[user]
	if !isKnown {
		a = &users.decoy
	}

	digest := sha256.Sum256([]byte(a.hash + password)) // the hash is the salt
	if a.hasAccepted(digest) {
		return true, nil
	}

	err := c.queue.run(ctx, namespace, client, func() {
		if a.hasAccepted(digest) { // browsers send several requests at once
			isCorrect = true
			return
		}

		// isKnown comes last, so that an unknown user costs a hash, too. The decoy has a real user's password.
		isCorrect = c.compare([]byte(a.hash), []byte(password)) == nil && isKnown
		if isCorrect {
			a.accepted.Store(&digest)
		}
	})
	if err != nil {
		return false, fmt.Errorf("wait for the CPU to check a password: %w", err)
	}

	return isCorrect, nil
}
