package restic

import (
	"errors"
	"strings"
)

// The causes of a failed call, for errors.Is. An error has at most one.
var (
	ErrNotInstalled  = errors.New("restic is not installed")
	ErrTooOld        = errors.New("restic is too old")
	ErrNoRepository  = errors.New("the repository does not exist")
	ErrWrongPassword = errors.New("the password of the repository is wrong")
	ErrDenied        = errors.New("access to the repository is denied")
	ErrUnreachable   = errors.New("the repository is unreachable")
	ErrLocked        = errors.New("another process has locked the repository")
	ErrNoSpace       = errors.New("no space is left")
	ErrDamaged       = errors.New("the repository is damaged")
	ErrIncomplete    = errors.New("some files could not be read")
	ErrUnreadable    = errors.New("some of its backups cannot be read")
	ErrEmptied       = errors.New("it had backups, and is empty")
)

// causesByExitCode holds restic's exit codes. Before 0.17 it has only the first.
var causesByExitCode = map[int]error{
	3:  ErrIncomplete,
	10: ErrNoRepository,
	11: ErrLocked,
	12: ErrWrongPassword,
}

// causesByPhrase holds what restic, the kernel and S3 servers print, in lower case. The first match counts.
var causesByPhrase = []struct {
	cause   error
	phrases []string
}{
	{ErrWrongPassword, []string{"wrong password or no key found"}},
	{ErrLocked, []string{"repository is already locked"}},
	{ErrNoSpace, []string{"no space left", "quota exceeded", "insufficient storage", "minimum free d"}},
	{ErrDamaged, []string{"ciphertext verification failed", "invalid data returned", "hash does not match"}},
	{ErrDamaged, []string{"repository already contains"}}, // init of a newer restic, where only the config is missing
	{ErrNoRepository, []string{"specified bucket does not exist"}},
	{ErrDenied, []string{
		"access denied", "access key id", "signature we calculated", "permission denied", "read-only file system",
		"no credentials found",
	}},
	{ErrUnreachable, []string{
		"dial tcp", "connection refused", "connection reset", "connection closed", "broken pipe", "timeout",
		"x509:", "tls:", "service unavailable", "bad gateway", ": eof",
	}},
}

// findCause returns the cause that restic's messages name, or nil.
func findCause(messages string) error {
	messages = strings.ToLower(messages)

	for _, entry := range causesByPhrase {
		for _, phrase := range entry.phrases {
			if strings.Contains(messages, phrase) {
				return entry.cause
			}
		}
	}

	// restic 0.14 asks whether there is a repository, whatever kept it from reading the file.
	isMissing := strings.Contains(messages, "no such file") || strings.Contains(messages, "key does not exist")
	if isMissing && strings.Contains(messages, "unable to open config file") {
		return ErrNoRepository
	}

	return nil
}
