package api

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// CPU is an amount of CPU: "500m" is half a core, "2" are two cores.
type CPU string

// Milli returns the amount in thousandths of a core.
func (c CPU) Milli() int64 { n, _ := ParseCPU(string(c)); return n }

// ParseCPU parses an amount such as "250m", "0.5" or "2" and returns thousandths of a core.
func ParseCPU(s string) (int64, error) {
	if m, ok := strings.CutSuffix(s, "m"); ok {
		if n, err := strconv.ParseUint(m, 10, 40); err == nil {
			return int64(n), nil
		}
	} else if decimalRE.MatchString(s) {
		if f, err := strconv.ParseFloat(s, 64); err == nil && f <= 1e6 {
			return int64(f*1000 + 0.5), nil
		}
	}

	return 0, fmt.Errorf(
		"%q is not an amount of CPU: use cores such as \"2\" or \"0.5\", or thousandths of a core such as \"250m\"",
		s,
	)
}

var decimalRE = regexp.MustCompile(`^\d{1,7}(\.\d{1,3})?$`)

// Memory is an amount of memory or storage, such as "64Mi", "1Gi", "500M" or a number of
// bytes.
type Memory string

// Bytes returns the amount in bytes.
func (m Memory) Bytes() int64 { n, _ := ParseMemory(string(m)); return n }

var memoryUnits = []struct {
	suffix string
	bytes  int64
}{
	{"Ki", 1 << 10}, {"Mi", 1 << 20}, {"Gi", 1 << 30}, {"Ti", 1 << 40}, {"k", 1e3}, {"K", 1e3}, {"M", 1e6},
	{"G", 1e9}, {"T", 1e12}, {"", 1},
}

// ParseMemory parses an amount such as "64Mi", "1.5Gi", "500M" or "1048576" and returns bytes.
func ParseMemory(s string) (int64, error) {
	for _, u := range memoryUnits {
		num, ok := strings.CutSuffix(s, u.suffix)
		if !ok || !decimalOrInt(num) {
			continue
		}

		f, err := strconv.ParseFloat(num, 64)
		if err != nil || f*float64(u.bytes) > 1<<60 {
			break
		}

		return int64(f * float64(u.bytes)), nil
	}

	return 0, fmt.Errorf("%q is not an amount of memory: use a number with a unit, such as \"64Mi\" or \"1Gi\"", s)
}

func decimalOrInt(s string) bool { return bytesRE.MatchString(s) }

var bytesRE = regexp.MustCompile(`^\d{1,18}(\.\d{1,3})?$`)

// Duration is a duration as text, such as "500ms", "5s" or "1m30s".
type Duration string

// D returns the duration.
func (d Duration) D() time.Duration { v, _ := time.ParseDuration(string(d)); return v }

// Check requires that d is valid, and between least and most if it is set.
func (d Duration) Check(least, most time.Duration) error {
	if d == "" {
		return nil
	}

	v, err := time.ParseDuration(string(d))
	if err != nil {
		return fmt.Errorf("%q is not a duration: use a number with a unit, such as \"500ms\", \"5s\" or \"1m30s\"",
			string(d))
	}

	if v < least || v > most {
		return fmt.Errorf("must be between %s and %s, got %s", least, most, v)
	}

	return nil
}

// Port is a port on which a container listens, such as "80" or "53/udp".
type Port string

// Number returns the port number, or 0 if p is malformed.
func (p Port) Number() int { n, _, _ := p.Parse(); return n }

// Protocol returns "tcp" or "udp", or "" if p is malformed.
func (p Port) Protocol() string { _, proto, _ := p.Parse(); return proto }

// Parse returns the number and protocol of p.
func (p Port) Parse() (number int, protocol string, err error) {
	num, proto, ok := strings.Cut(string(p), "/")
	if !ok {
		proto = "tcp"
	}

	n, err := strconv.Atoi(num)
	switch {
	case err != nil || strconv.Itoa(n) != num:
		return 0, "", fmt.Errorf("%q is not a port: use a number such as \"80\", or \"53/udp\"", string(p))
	case n < 1 || n > 65535:
		return 0, "", fmt.Errorf("port must be between 1 and 65535, got %d", n)
	case proto != "tcp" && proto != "udp":
		return 0, "", fmt.Errorf("protocol must be tcp or udp, got %q", proto)
	}

	return n, proto, nil
}
