package pod

import (
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// hostPattern matches the parts of a text in lower case that a program could take for a host name.
var hostPattern = regexp.MustCompile(`[\w-]+(\.+[\w-]+)*`)

// redactName removes secrets from a name that a pod has looked up, which is in lower case. The host of a secret URL
// stays, because it tells what the pod fails to reach.
func redactName(name string, secrets []string) string {
	// A program that misreads postgres://app:pass@word@db looks up word@db, and a part of a secret matches no value.
	prefix := ""
	if i := strings.LastIndexByte(name, '@'); i >= 0 {
		prefix, name = "(secret)@", name[i+1:]
	}

	if revealsCredentials(name, secrets) {
		return "(secret)"
	}

	for _, secret := range secrets {
		name = strings.ReplaceAll(name, strings.ToLower(secret), "(secret)")
	}

	return prefix + name
}

// redactPort returns 0 for a port that may be digits of a password, and otherwise the port. Given
// postgres://api:48213/word@db, a program connects to api:48213.
func redactPort(port int, secrets []string) int {
	// The digits begin the password, or follow a colon in it, and end where a parser ends the address.
	digits := regexp.MustCompile(`(^|:)0*` + strconv.Itoa(port) + `[/?#\\]`)

	for _, secret := range secrets {
		credentials, _ := splitSecretURL(secret)
		if !strings.Contains(secret, "://") {
			credentials = secret // it is no URL, but the program may put it into one
		}

		if digits.MatchString(credentials) {
			return 0
		}
	}

	return port
}

// revealsCredentials reports whether a name has a part of the user name or password of a secret URL. Given
// postgres://app:pa@ss/word@db, one program looks up ss and another app.
func revealsCredentials(name string, secrets []string) (reveals bool) {
	for _, secret := range secrets {
		credentials, host := splitSecretURL(strings.ToLower(secret))
		if host != "" && host == name {
			return false // also if the user has the same name, as in postgres://postgres:password@postgres
		}

		reveals = reveals || (credentials != "" && hasPartOf(name, credentials))
	}

	return reveals
}

// splitSecretURL returns the user name with the password, and the host. A value that is no URL may be a password
// that the program puts into one, so it counts as a whole if it has an @.
func splitSecretURL(secret string) (credentials, host string) {
	_, rest, isURL := strings.Cut(secret, "://")
	if i := strings.LastIndexByte(rest, '@'); isURL && i >= 0 {
		return rest[:i], hostPattern.FindString(rest[i:])
	}

	isEscapedURL := strings.Contains(secret, ":%2f%2f") // another spelling of a value that is checked as a URL
	if strings.Contains(secret, "@") && !isEscapedURL {
		return secret, ""
	}

	return "", ""
}

// hasPartOf reports whether a name has one of the parts between the special characters of credentials.
func hasPartOf(name, credentials string) bool {
	if decoded, err := url.PathUnescape(credentials); err == nil {
		credentials += " " + strings.ToLower(decoded)
	}

	// Other characters reach DNS as escapes or as punycode, which cannot be compared.
	isASCII := !strings.ContainsFunc(credentials, func(r rune) bool { return r > unicode.MaxASCII })
	if strings.Contains(name, `\`) || (!isASCII && strings.Contains(name, "xn--")) {
		return true
	}

	// A resolver may append a domain. That counts only if the URL is ambiguous, or the user api would hide api.example.
	isAmbiguous := strings.ContainsAny(credentials, "@/#?")
	words := hostPattern.FindAllString(name, -1)

	return slices.ContainsFunc(hostPattern.FindAllString(credentials, -1), func(part string) bool {
		return slices.Contains(words, part) || (isAmbiguous && strings.HasPrefix(name, part+"."))
	})
}
