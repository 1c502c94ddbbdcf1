package api

import (
	"fmt"
	"strconv"
	"strings"
)

// Port is a port on which a container listens, such as "80" or "53/udp".
type Port string

// Number returns the port number, or 0 if p is malformed.
func (p Port) Number() int {
	number, _, _ := p.Parse()
	return number
}

// Protocol returns "tcp" or "udp", or "" if p is malformed.
func (p Port) Protocol() string {
	_, protocol, _ := p.Parse()
	return protocol
}

// withProtocol returns p in the form in which ports can be compared: "80" becomes "80/tcp".
func (p Port) withProtocol() Port {
	if strings.Contains(string(p), "/") {
		return p
	}

	return p + "/tcp"
}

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

// ResolvePort returns the number of a port that is given by name or number.
func ResolvePort(port string, ports map[string]Port) (int, error) {
	if p, ok := ports[port]; ok {
		return p.Number(), nil
	}

	if n, proto, err := Port(port).Parse(); err == nil && proto == "tcp" {
		return n, nil
	}

	if len(ports) == 0 {
		return 0, fmt.Errorf("no port %q: the container declares no ports", port)
	}

	return 0, fmt.Errorf("no port %q: use a number or one of %s", port, strings.Join(sortedKeys(ports), ", "))
}
