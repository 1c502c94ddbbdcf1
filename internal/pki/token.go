package pki

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/lazyregexp"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

const (
	joinPrefix = "CJ1"
	userPrefix = "ct"

	idBytes     = 6  // enough to avoid collisions; not secret
	secretBytes = 24 // 192 bits: too long to guess, so a fast hash is sufficient
)

// JoinToken allows a machine to join the cluster. It identifies the CA to trust, and
// authenticates the machine. Its format is CJ1.<pin>.<id>.<secret>.
type JoinToken struct {
	Pin    string // hex SHA-256 of the CA's public key
	ID     string // name of the Token object
	Secret string
}

// NewJoinToken creates a token with a random ID and secret for the CA with this pin.
func NewJoinToken(pin string) JoinToken {
	// The ID is the name of an object, which must start with a letter.
	return JoinToken{Pin: pin, ID: "t" + randomHex(idBytes), Secret: randomHex(secretBytes)}
}

// ParseJoinToken parses a token. Its errors never contain the secret.
func ParseJoinToken(s string) (JoinToken, error) {
	s, err := textfile.DecodeValue(s)
	if err != nil {
		return JoinToken{}, fmt.Errorf("invalid join token: %w", err)
	}

	parts := strings.Split(s, ".")
	switch {
	case s == "":
		return JoinToken{}, errors.New(
			"the join token is empty: create one on a server with: clusterd token create --role node",
		)
	case strings.HasPrefix(s, userPrefix+"_"):
		return JoinToken{}, errors.New("invalid join token: this is a user token (ct_…); a join token starts with CJ1.")
	case parts[0] != joinPrefix:
		return JoinToken{}, errors.New("invalid join token: it does not start with CJ1.")
	case len(parts) != 4:
		return JoinToken{}, fmt.Errorf(
			"invalid join token: it must have 4 parts, CJ1.<pin>.<id>.<secret>, got %d: copy the whole token",
			len(parts),
		)
	}

	token := JoinToken{Pin: parts[1], ID: parts[2], Secret: parts[3]}
	if err := checkHex("pin", token.Pin, sha256.Size); err != nil {
		return JoinToken{}, fmt.Errorf("invalid join token: %w", err)
	}

	if err := checkID(token.ID); err != nil {
		return JoinToken{}, fmt.Errorf("invalid join token: %w", err)
	}

	if err := checkHex("secret", token.Secret, secretBytes); err != nil {
		return JoinToken{}, fmt.Errorf("invalid join token: %w", err)
	}

	return token, nil
}

// Reveal returns the whole token with its secret, to be shown to its user once.
func (t JoinToken) Reveal() string {
	return strings.Join([]string{joinPrefix, t.Pin, t.ID, t.Secret}, ".")
}

// String returns the token without its secret, and is safe to log.
func (t JoinToken) String() string { return joinPrefix + "." + t.Pin + "." + t.ID + ".***" }

// Hash returns what the server stores of the token.
func (t JoinToken) Hash() string { return HashSecret(t.Secret) }

// UserToken is the bearer token of a person or program: ct_<id>_<secret>.
type UserToken struct {
	ID     string // name of the Token object
	Secret string
}

// NewUserToken creates a token with a random ID and secret.
func NewUserToken() UserToken {
	return UserToken{ID: "t" + randomHex(idBytes), Secret: randomHex(secretBytes)}
}

// NewUserTokenFor creates a token whose ID starts with its purpose, such as terraform-3f2c1a9b. The ID is the name
// of its user in changes and the audit log.
func NewUserTokenFor(purpose string) UserToken {
	const (
		maxPurpose  = 48 // keeps the ID within the 63 characters of an object's name
		suffixBytes = 4
	)

	token := NewUserToken()
	token.ID = purpose[:min(len(purpose), maxPurpose)] + "-" + randomHex(suffixBytes)

	return token
}

// generatedID matches the IDs that NewJoinToken, NewUserToken and NewUserTokenFor choose.
var generatedID = lazyregexp.New(`^(t[0-9a-f]{12}|.+-[0-9a-f]{8})$`)

// IsGeneratedID reports whether the ID of a token has the form of a random one.
func IsGeneratedID(id string) bool { return generatedID.MatchString(id) }

// ParseUserToken parses a token. Its errors never contain the secret.
func ParseUserToken(s string) (UserToken, error) {
	s = strings.TrimSpace(s)
	parts := strings.Split(s, "_")
	switch {
	case s == "":
		return UserToken{}, errors.New(
			"the token is empty: set CLUSTERD_TOKEN; the admin token is in <data-dir>/admin.token on the first server",
		)
	case strings.HasPrefix(s, joinPrefix+"."):
		return UserToken{}, errors.New("invalid token: this is a join token (CJ1.…); a user token starts with ct_")
	case parts[0] != userPrefix:
		return UserToken{}, errors.New("invalid token: it does not start with ct_")
	case len(parts) != 3:
		return UserToken{}, fmt.Errorf(
			"invalid token: it must have 3 parts, ct_<id>_<secret>, got %d: copy the whole token",
			len(parts),
		)
	}

	token := UserToken{ID: parts[1], Secret: parts[2]}
	if err := checkID(token.ID); err != nil {
		return UserToken{}, fmt.Errorf("invalid token: %w", err)
	}

	if err := CheckSecret(token.Secret); err != nil {
		return UserToken{}, fmt.Errorf("invalid token: its secret %w: copy the whole token", err)
	}

	return token, nil
}

// Length limits of a user token's secret. This package generates hex digits; password
// generators create other secrets.
const (
	minSecretLength = 40 // random letters and digits: 206 bits
	maxSecretLength = 128
)

// CheckSecret returns an error if s cannot be the secret of a user token. It does not check
// that s is random.
func CheckSecret(s string) error {
	invalid := strings.ContainsFunc(s, func(r rune) bool { return !isDigit(r) && !isLower(r) && !isUpper(r) })
	if invalid || len(s) < minSecretLength || len(s) > maxSecretLength {
		return fmt.Errorf("must be %d to %d letters and digits", minSecretLength, maxSecretLength)
	}

	return nil
}

// Reveal returns the whole token with its secret, to be shown to its user once.
func (t UserToken) Reveal() string { return userPrefix + "_" + t.ID + "_" + t.Secret }

// String returns the token without its secret, and is safe to log.
func (t UserToken) String() string { return userPrefix + "_" + t.ID + "_***" }

// Hash returns what the server stores of the token.
func (t UserToken) Hash() string { return HashSecret(t.Secret) }

// HashSecret returns the stored form of a token's secret: its SHA-256 in hex. Secrets are
// long and random, so a slower hash is not necessary.
func HashSecret(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}

// HashMatches compares a stored hash with the hash of secret in constant time.
func HashMatches(stored, secret string) bool {
	return subtle.ConstantTimeCompare([]byte(stored), []byte(HashSecret(secret))) == 1
}

// checkID returns an error unless s is a valid name of a Token object.
func checkID(s string) error {
	isInvalid := func(r rune) bool { return !isLower(r) && !isDigit(r) && r != '-' }
	if s == "" || len(s) > 63 || !isLower(rune(s[0])) || strings.ContainsFunc(s, isInvalid) {
		return errors.New(
			"its id must be the name of a token: lower-case letters, digits and dashes, starting with a letter",
		)
	}

	return nil
}

func checkHex(part, s string, size int) error {
	// Accept only lower case, so that a token has a single spelling.
	invalid := strings.ContainsFunc(s, func(r rune) bool { return !isDigit(r) && (r < 'a' || r > 'f') })
	switch {
	case len(s) != 2*size:
		return fmt.Errorf("its %s must have %d characters of 0-9 and a-f, got %d: copy the whole token",
			part, 2*size, len(s))
	case invalid:
		return fmt.Errorf("its %s must have %d characters of 0-9 and a-f, in lower case", part, 2*size)
	}

	return nil
}

func randomHex(n int) string {
	b := make([]byte, n)
	rand.Read(b) // never returns an error

	return hex.EncodeToString(b)
}
