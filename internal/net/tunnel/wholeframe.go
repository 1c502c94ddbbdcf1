package tunnel

import (
	"encoding/binary"
	"net"
)

// The header of a frame, as in https://github.com/hashicorp/yamux/blob/master/spec.md.
const (
	muxHeaderSize   = 12
	muxTypeOffset   = 1
	muxLengthOffset = 8
	muxTypeData     = 0
)

// maxJoinedBody is the largest body that is copied behind its header.
const maxJoinedBody = 4 << 10

// wholeFrameConn sends the header and the body of a small frame together. yamux writes them one after the other,
// which takes two TLS records and two packets. Writes must not overlap.
type wholeFrameConn struct {
	net.Conn

	header []byte // of the frame whose body is the next write; nil between frames
}

func (c *wholeFrameConn) Write(b []byte) (int, error) {
	if c.header != nil {
		frame := append(c.header, b...)
		c.header = nil

		n, err := c.Conn.Write(frame)

		return max(n-muxHeaderSize, 0), err
	}

	// Keep the header of a small data frame until its body is written. A body with the size of a header never gets
	// here: it is small, so its header was kept, and the branch above has sent both.
	if len(b) == muxHeaderSize && b[muxTypeOffset] == muxTypeData {
		if length := binary.BigEndian.Uint32(b[muxLengthOffset:]); length > 0 && length <= maxJoinedBody {
			c.header = append(make([]byte, 0, muxHeaderSize+length), b...)
			return len(b), nil
		}
	}

	return c.Conn.Write(b)
}
