// Package floodtest builds input that costs a server many times its size.
package floodtest

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// NewEndlessHeader returns the start of an HTTP/1.1 message with as many fields as fit into size bytes.
func NewEndlessHeader(firstLine string, size int) []byte {
	message := []byte(firstLine + "\r\n")
	for i := int64(0); len(message) < size; i++ {
		message = append(strconv.AppendInt(message, i, 36), ":\n"...)
	}

	return message
}

// NewCookieStreams returns an HTTP/2 connection whose requests have size bytes of cookies each. HPACK compresses
// 3 kB of them to one byte.
func NewCookieStreams(size int) []byte {
	// The cookie must fit into HPACK's table of 4 kB, so that each repetition is only an index.
	cookie := hpack.HeaderField{Name: "cookie", Value: strings.Repeat("a", 3000)}
	return newStreams(slices.Repeat([]hpack.HeaderField{cookie}, size/len(cookie.Value)))
}

// NewTrailerStreams returns an HTTP/2 connection whose requests announce n trailers each. They are invalid, so the
// server answers them without a handler.
func NewTrailerStreams(n int) []byte {
	return newStreams([]hpack.HeaderField{{Name: "trailer", Value: listNames(n)}, {Name: "te", Value: "invalid"}})
}

// listNames returns n short names of headers, with commas between them.
func listNames(n int) string {
	names := make([]string, n)
	for i := range names {
		names[i] = strconv.FormatInt(int64(i), 36)
	}

	return strings.Join(names, ",")
}

// newStreams returns an HTTP/2 connection with 128 requests, which accepts no response bodies.
func newStreams(headers []hpack.HeaderField) []byte {
	connection := bytes.NewBufferString(http2.ClientPreface)
	framer := http2.NewFramer(connection, nil)
	_ = framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0})

	fields := append([]hpack.HeaderField{
		{Name: ":method", Value: "GET"},
		{Name: ":scheme", Value: "https"},
		{Name: ":authority", Value: "unknown.test"},
		{Name: ":path", Value: "/"},
	}, headers...)

	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)

	for i := range uint32(128) {
		block.Reset()

		for _, field := range fields {
			_ = encoder.WriteField(field)
		}

		_ = framer.WriteHeaders(http2.HeadersFrameParam{
			StreamID: 2*i + 1, BlockFragment: block.Bytes(), EndHeaders: true, EndStream: true,
		})
	}

	return connection.Bytes()
}

// NewEndlessHello returns the TLS records of the largest ClientHello that Go accepts, without its end.
func NewEndlessHello() (records []byte) {
	message := append([]byte{1, 1, 0, 0}, make([]byte, 65_000)...) // the type, and a length of 64 KiB
	for part := range slices.Chunk(message, 16<<10) {
		records = append(records, 22, 3, 1) // a handshake of TLS 1.0
		records = append(records, PrefixLength(part)...)
	}

	return records
}

// PrefixLength returns a message with its length in two bytes before it, as TLS and DNS over TCP have it.
func PrefixLength(message []byte) []byte {
	return append(binary.BigEndian.AppendUint16(nil, uint16(len(message))), message...)
}

// NewPointerQuery returns a DNS query whose HIP record has n pointers to a name that takes 1 kB as text.
func NewPointerQuery(n int) []byte {
	header := []byte{0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1} // of one question and one additional record

	// The name has four labels of 62 zero bytes, close to the limit of 255 bytes. As text, each byte becomes \000.
	name := append(bytes.Repeat(append([]byte{62}, make([]byte, 62)...), 4), 0)
	question := []byte{0, 1, 0, 1}               // A, IN
	record := []byte{0, 0, 55, 0, 1, 0, 0, 0, 0} // the root, HIP, IN and a TTL

	// Four zero bytes declare an empty host identity tag and key. Each pointer (0xc0) leads to the name after the
	// header.
	data := append(make([]byte, 4), bytes.Repeat([]byte{0xc0, byte(len(header))}, n)...)

	return slices.Concat(header, name, question, record, PrefixLength(data))
}
