// Package logfile stores the log of a container or a daemon. One process writes it and another
// one reads it, independently of each other.
//
// The format is the CRI log format of the kubelet, which log shippers support. Each line
// is a record:
//
//	2026-11-23T22:10:11.123456789Z stdout F the text
//
// F marks the end of a line of the program. P marks a part of a line that is longer than
// MaxLine. Timestamps are in UTC and have a fixed width, so records can be sorted as
// text.
//
// Invariants:
//   - path is the newest file, path.1 the one before, and so on.
//   - Files are only appended to and renamed.
//   - The parts of a line are in one file, unless that would exceed MaxSize by more than a fifth.
//   - A writer that cannot write drops records instead of blocking the program. It
//     later logs how many were lost.
//   - On a nearly full disk, files are rotated early, so that the log shrinks.
//   - A program that logs more than 8 MiB per second for a long time is slowed down.
package logfile

import (
	"bytes"
	"fmt"
	"time"
)

const (
	// MaxLine is the maximum length of a record's text, in bytes.
	MaxLine = 16 << 10
	// MaxSize is the size at which a file is rotated, in bytes.
	MaxSize = 10 << 20
	// Keep is the maximum number of files of a log.
	Keep = 3
)

// Streams of a program.
const (
	Stdout = "stdout"
	Stderr = "stderr"
)

const timeLayout = "2006-01-02T15:04:05.000000000Z"

// Line is one record of a log.
type Line struct {
	At      time.Time
	Stream  string
	Partial bool   // the line continues in the next record of the stream
	Text    string // without the newline
}

// recordTag says whether a record ends its line.
type recordTag byte

const (
	tagFull    recordTag = 'F'
	tagPartial recordTag = 'P'
)

// appendRecord appends a record to b.
func appendRecord(b []byte, at time.Time, stream string, tag recordTag, text []byte) []byte {
	b = at.UTC().AppendFormat(b, timeLayout)
	b = append(b, ' ')
	b = append(b, stream...)
	b = append(b, ' ', byte(tag), ' ')
	b = append(b, text...)

	return append(b, '\n')
}

// Parse parses a record without its newline.
func Parse(record []byte) (Line, error) {
	at, rest, _ := bytes.Cut(record, []byte(" "))
	stream, rest, _ := bytes.Cut(rest, []byte(" "))

	tag, text, isComplete := bytes.Cut(rest, []byte(" "))
	if !isComplete || len(tag) != 1 {
		return Line{}, fmt.Errorf("log record must consist of time, stream, F or P, and text, got %.40q", record)
	}

	t, err := time.Parse(time.RFC3339Nano, string(at))
	if err != nil {
		return Line{}, fmt.Errorf("log record %.40q: %w", record, err)
	}

	return Line{At: t, Stream: string(stream), Partial: recordTag(tag[0]) == tagPartial, Text: string(text)}, nil
}

// rotatedPath returns the path of the n-th newest file of a log.
func rotatedPath(path string, n int) string {
	if n == 0 {
		return path
	}

	return fmt.Sprintf("%s.%d", path, n)
}
