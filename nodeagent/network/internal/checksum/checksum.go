//go:build linux

// Package checksum computes the checksum of IP, TCP and UDP headers.
package checksum

import (
	"encoding/binary"
	"slices"
)

// Compute returns the checksum of RFC 1071 for an even number of bytes.
func Compute(data []byte) uint16 {
	sum := 0
	for word := range slices.Chunk(data, 2) {
		sum += int(binary.BigEndian.Uint16(word))
	}

	return ^uint16(sum % 0xffff)
}
