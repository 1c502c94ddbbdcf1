//go:build linux

package dns

import (
	"bytes"
	"sync"
	"time"

	"github.com/miekg/dns"
)

const (
	maxCacheTime    = 30 * time.Second // as for CoreDNS in Kubernetes
	maxCacheBytes   = 4 << 20          // of all namespaces
	maxCachedAnswer = 4096             // bytes; hits bypass the limit of parallel queries, so they must be cheap
	entryOverhead   = 256              // bytes that an entry takes besides its name and its answer
)

// cache holds the answers of upstream servers. Each namespace has its own partition, so it can neither change nor
// observe the entries of others. A full cache evicts random entries of the largest partition.
type cache struct {
	mu         sync.RWMutex
	partitions map[string]*partition // by namespace; the first sweep creates it
	bytes      int
	sweptAt    time.Time
}

type partition struct {
	entries map[cacheKey]*cacheEntry
	bytes   int
}

type cacheKey struct {
	source *upstreams // SetDomains replaces them, so the answers of previous servers are not found
	query  plainQuery
}

type cacheEntry struct {
	packed    []byte // unlike that of a dns.Msg, its size is known
	storedAt  time.Time
	expiresAt time.Time
}

func (e *cacheEntry) computeSize(key cacheKey) int {
	return entryOverhead + len(key.query.name) + cap(e.packed)
}

// find returns a copy of an answer and its age, or nil.
func (c *cache) find(namespace string, key cacheKey) (*dns.Msg, time.Duration) {
	var entry *cacheEntry

	c.mu.RLock()

	if p := c.partitions[namespace]; p != nil {
		entry = p.entries[key]
	}

	c.mu.RUnlock()

	now := time.Now()
	if entry == nil || !now.Before(entry.expiresAt) {
		return nil, 0
	}

	answer := new(dns.Msg)
	if err := answer.Unpack(entry.packed); err != nil {
		return nil, 0
	}

	return answer, now.Sub(entry.storedAt)
}

// store adds an answer, if it may be cached.
func (c *cache) store(namespace string, key cacheKey, answer *dns.Msg) {
	lifetime := computeLifetime(key.query, answer)
	if lifetime == 0 {
		return
	}

	answer.Compress = true

	packed, err := answer.Pack()
	if err != nil || len(packed) > maxCachedAnswer {
		return
	}

	now := time.Now()
	entry := &cacheEntry{
		packed:    bytes.Clone(packed), // its buffer has the uncompressed size
		storedAt:  now,
		expiresAt: now.Add(lifetime),
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if now.Sub(c.sweptAt) >= maxCacheTime {
		c.sweep(now)
	}

	c.add(namespace, key, entry)

	for c.bytes > maxCacheBytes {
		c.evict()
	}
}

func (c *cache) add(namespace string, key cacheKey, entry *cacheEntry) {
	p := c.partitions[namespace]
	if p == nil {
		p = &partition{entries: map[cacheKey]*cacheEntry{}}
		c.partitions[namespace] = p
	}

	c.remove(p, key)

	p.entries[key] = entry
	p.bytes += entry.computeSize(key)
	c.bytes += entry.computeSize(key)
}

func (c *cache) remove(p *partition, key cacheKey) {
	if entry := p.entries[key]; entry != nil {
		delete(p.entries, key)
		p.bytes -= entry.computeSize(key)
		c.bytes -= entry.computeSize(key)
	}
}

func (c *cache) evict() {
	var largest *partition
	for _, p := range c.partitions {
		if largest == nil || p.bytes > largest.bytes {
			largest = p
		}
	}

	for key := range largest.entries {
		c.remove(largest, key)
		return
	}
}

// sweep drops expired entries and empty partitions. It builds new maps, because maps never shrink.
func (c *cache) sweep(now time.Time) {
	previous := c.partitions

	c.partitions = map[string]*partition{}
	c.bytes = 0
	c.sweptAt = now

	for namespace, p := range previous {
		for key, entry := range p.entries {
			if now.Before(entry.expiresAt) {
				c.add(namespace, key, entry)
			}
		}
	}
}
