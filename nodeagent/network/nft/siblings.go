//go:build linux

package nft

import "sync"

// sender identifies a netlink socket.
type sender struct {
	namespace string
	port      uint32
}

// siblings has the senders of this process that update a table of their own. Watch ignores their
// transactions. Otherwise each update of one table would make all others compare their contents.
var siblings sync.Map // sender → nil

func (t *Table) senderAt(port uint32) sender { return sender{t.ns.UniqueId(), port} }

// isForeign reports whether a transaction from a port may have changed the table.
func (t *Table) isForeign(port uint32) bool {
	_, isSibling := siblings.Load(t.senderAt(port))
	return !isSibling && port != t.port.Load()
}
