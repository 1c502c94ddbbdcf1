package limit

import (
	"sync"
	"time"
)

// A trusted connection belongs to the user who has last authenticated on it. All that it holds in memory is charged to
// that user, also for requests without a credential, and it is closed when the credential ends (decision 115).

// User is a client that has authenticated. The zero value has no limits.
type User struct {
	Name    string
	Budget  *Budget     // nil: the user's memory is not limited
	IsValid func() bool // reports whether the credential is still accepted; nil: it never ends
}

// Estimates of memory, in bytes. Those of requests are generous, because ended ones stay until a garbage collection.
const (
	connBytes   = 64 << 10  // the buffers of TLS and HTTP, and goroutines
	http2Bytes  = 128 << 10 // further buffers and tables of an HTTP/2 connection
	streamBytes = 64 << 10  // a request with the largest headers of HTTP/2, and its goroutine
	windowBytes = 1 << 20   // the most that a connection of HTTP/2 buffers of all its bodies
	// headerFactor is how much memory a byte of tiny HTTP/1.1 headers takes.
	headerFactor = 16
	// overdraftBytes is how far a user can exceed a budget before its connections are closed. That leaves room to
	// answer its requests with a refusal.
	overdraftBytes = 512 << 10
)

// Budget rations memory among users. Each has an allowance, which nobody can take from it. Beyond that, all draw on a
// shared reserve.
type Budget struct {
	Allowance, Reserve int // in bytes
	// Exceeded is called with the user who holds most, when a request is refused or a connection is closed.
	Exceeded func(heaviest string)

	mu    sync.Mutex
	used  map[string]int // by user
	drawn int            // from the reserve
}

// add changes the bytes of a user, and returns by how many it is over the budget then.
func (b *Budget) add(user string, bytes int) (excess int) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.used == nil {
		b.used = map[string]int{}
	}

	before := b.used[user]
	after := before + bytes
	b.drawn += max(0, after-b.Allowance) - max(0, before-b.Allowance)

	b.used[user] = after
	if after == 0 {
		delete(b.used, user)
	}

	return min(after-b.Allowance, b.drawn-b.Reserve)
}

// isDrawing reports whether a user has more than its allowance. b may be nil.
func (b *Budget) isDrawing(user string) bool {
	if b == nil {
		return false
	}

	b.mu.Lock()
	defer b.mu.Unlock()

	return b.used[user] > b.Allowance
}

// ReportExceeded calls Exceeded. The user who is refused may only be a victim of the one who has taken the reserve.
func (b *Budget) ReportExceeded() {
	heaviest := ""

	b.mu.Lock()
	for user, bytes := range b.used {
		if bytes > b.used[heaviest] {
			heaviest = user
		}
	}

	b.mu.Unlock()

	if heaviest != "" {
		b.Exceeded(heaviest)
	}
}

// account is the memory of one connection.
type account struct {
	mu       sync.Mutex
	user     User
	bytes    int
	isClosed bool
	review   *time.Timer // nil until a user has IsValid
	failures int         // reviews in a row that have found the credential invalid
}

// add changes the bytes of the connection. excess is by how many its user is over the budget then.
func (a *account) add(bytes int) (budget *Budget, excess int) {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.bytes += bytes
	if a.user.Budget == nil {
		return nil, 0
	}

	return a.user.Budget, a.user.Budget.add(a.user.Name, bytes)
}

// charge adds bytes that a connection holds already, or releases them if they are negative. It closes the connection
// if its user is far over the budget.
func (c *Conn) charge(bytes int) {
	if budget, excess := c.account.add(bytes); bytes > 0 && excess > overdraftBytes {
		budget.ReportExceeded()
		_ = c.Close()
	}
}

// A connection is closed after 6 to 9 seconds with an invalid credential. Its streams can tell their clients why first.
const (
	reviewInterval = 3 * time.Second
	failedReviews  = 3
)

// refusalTime is how long the client of a connection that does not fit its budget can take to read that.
const refusalTime = 2 * time.Second

// assign makes user the owner of a connection, unless its budget lacks the room.
func (c *Conn) assign(user User) bool {
	a := &c.account

	a.mu.Lock()
	defer a.mu.Unlock()

	if a.isClosed {
		return false
	}

	if user.Name != a.user.Name || user.Budget != a.user.Budget {
		if user.Budget != nil && user.Budget.add(user.Name, a.bytes) > 0 {
			user.Budget.add(user.Name, -a.bytes)
			return false
		}

		a.releaseAll()
	}

	a.user = user
	if user.IsValid != nil && a.review == nil {
		a.review = time.AfterFunc(reviewInterval, c.reviewCredential)
	}

	return true
}

// releaseAll returns the bytes of the connection to its user. The caller holds the lock.
func (a *account) releaseAll() {
	if a.user.Budget != nil {
		a.user.Budget.add(a.user.Name, -a.bytes)
	}

	a.user = User{}
}

func (c *Conn) reviewCredential() {
	a := &c.account

	a.mu.Lock()

	a.failures++
	if a.user.IsValid == nil || a.user.IsValid() {
		a.failures = 0
	}

	hasEnded := a.failures >= failedReviews
	if !a.isClosed {
		a.review.Reset(reviewInterval)
	}

	a.mu.Unlock()

	if hasEnded {
		_ = c.Close()
	}
}

func (a *account) hasEnded() bool {
	a.mu.Lock()
	defer a.mu.Unlock()

	return a.isClosed
}

func (a *account) close() {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.releaseAll()
	a.isClosed = true

	if a.review != nil {
		a.review.Stop()
	}
}
