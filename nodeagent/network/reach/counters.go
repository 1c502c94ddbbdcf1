//go:build linux

package reach

import (
	"bytes"
	"errors"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// counters tells cheaply that connections of a pod fail, but not which. It reads three counters of the pod's network
// namespace, each for both IPv4 and IPv6:
//   - AttemptFails counts the connections that a reset or an ICMP error has refused.
//   - LockDroppedIcmps counts the ICMP errors that arrive before connect(2) returns, which AttemptFails misses. The
//     counters of ICMP itself would also move for UDP, such as metrics that nobody collects.
//   - TCPSynRetrans counts repeated SYNs, so it misses a program that waits less than a second for an answer.
//
// Health checks of the node move none of them. A client that abandons its handshake with the pod does, which only opens
// the sockets in vain. OutNoRoutes would be useless: without a route, there is no packet that the sockets could see.
type counters struct {
	snmp, netstat *os.File // they stay open, because entering the namespace costs more than reading them
	sum           int64    // at the last read
}

// openCounters opens the counters of the network namespace at a path. Earlier failures do not count.
func openCounters(path string) (*counters, error) {
	c := &counters{}

	err := runInNamespace(path, func() error {
		var snmpErr, netstatErr error

		c.snmp, snmpErr = os.Open("/proc/thread-self/net/snmp")
		c.netstat, netstatErr = os.Open("/proc/thread-self/net/netstat")

		return errors.Join(snmpErr, netstatErr)
	})
	if err != nil {
		c.close()
		return nil, err
	}

	c.readNewFailures()

	return c, nil
}

// readNewFailures returns by how much the counters have risen since the last call.
func (c *counters) readNewFailures() int64 {
	var buffer [8 << 10]byte

	before := c.sum
	c.sum = findCounter(readTables(c.snmp, buffer[:]), "AttemptFails")

	netstat := readTables(c.netstat, buffer[:])
	c.sum += findCounter(netstat, "LockDroppedIcmps") + findCounter(netstat, "TCPSynRetrans")

	return c.sum - before
}

func (c *counters) close() {
	c.snmp.Close()
	c.netstat.Close()
}

// readTables returns the current content of a file, or nothing after an error. File.ReadAt would read twice.
func readTables(f *os.File, buffer []byte) []byte {
	n, _ := unix.Pread(int(f.Fd()), buffer, 0)
	return buffer[:max(n, 0)]
}

// findCounter returns a value from tables that have a line of names above a line of values, or 0 if it is missing.
func findCounter(tables []byte, name string) int64 {
	before, after, _ := bytes.Cut(tables, []byte(" "+name+" "))
	column := bytes.Count(before[bytes.LastIndexByte(before, '\n')+1:], []byte(" ")) + 1
	_, values, _ := bytes.Cut(after, []byte("\n"))

	for range column {
		_, values, _ = bytes.Cut(values, []byte(" "))
	}

	text, _, _ := bytes.Cut(values, []byte(" "))
	value, _ := strconv.ParseInt(string(text), 10, 64)

	return value
}
