//go:build linux

package upstream

import (
	"slices"
	"time"
)

// uWSGI closes each connection after its response, and does not say so. A request that is sent before the close
// arrives is lost. So the connections of a pod are reused only after it has left one open for Timeouts.KeepAlive.

// maxDoubts limits Pod.doubts. That count starts at 1, rises with each idle connection that the pod has closed, and
// falls with each that it has left open. The pod is trusted, and its connections are reused, only at 0.
const maxDoubts = 10

// reuse returns an idle connection that the pod is unlikely to close, or nil.
func (p *Pod) reuse() *http1Conn {
	for {
		c, isTrusted := p.takeIdle()
		if c == nil {
			return nil
		}

		// An open connection of a trusted pod cannot change the count, so it skips the lock of recordIdle.
		isOpen := c.isQuiet()
		if !isOpen || !isTrusted {
			isTrusted = p.recordIdle(isOpen)
		}

		if isTrusted {
			return c
		}

		// While doubts remain, even an open connection has only served as a test: the pod may yet close it.
		c.Close()
	}
}

// takeIdle returns the connection that was used last if the pod is trusted to keep it open. Otherwise it returns
// one that has been idle for long enough to tell, or nil.
func (p *Pod) takeIdle() (_ *http1Conn, isTrusted bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if len(p.idle) == 0 {
		return nil, false
	}

	isTrusted = p.doubts == 0

	i := len(p.idle) - 1
	if !isTrusted {
		i = 0
	}

	c := p.idle[i]
	if !isTrusted && time.Since(c.idleSince) < p.timeouts.KeepAlive {
		return nil, false
	}

	p.idle = slices.Delete(p.idle, i, i+1)

	return c, isTrusted
}

// recordIdle records whether the pod has left an idle connection open, and reports whether it is trusted now.
func (p *Pod) recordIdle(isOpen bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	if isOpen {
		p.doubts = max(p.doubts-1, 0)
	} else {
		p.doubts = min(p.doubts+1, maxDoubts)
	}

	return p.doubts == 0
}

func (p *Pod) putIdle(c *http1Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.isRemoved.Load() || len(p.idle) >= maxIdle {
		c.Close()
		return
	}

	c.idleSince = time.Now()
	p.idle = append(p.idle, c)

	if p.expiry == nil {
		p.expiry = time.AfterFunc(idleTimeout, p.expireIdle)
	}
}

func (p *Pod) expireIdle() {
	p.mu.Lock()
	defer p.mu.Unlock()

	for len(p.idle) > 0 {
		if left := idleTimeout - time.Since(p.idle[0].idleSince); left > 0 {
			p.expiry.Reset(left)
			return
		}

		p.idle[0].Close()
		p.idle = slices.Delete(p.idle, 0, 1)
	}

	p.expiry = nil
}

func (p *Pod) closeIdle() {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, c := range p.idle {
		c.Close()
	}

	p.idle = nil
	for _, transport := range p.transports {
		transport.CloseIdleConnections()
	}
}
