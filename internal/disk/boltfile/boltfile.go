// Package boltfile reads database files of bbolt that may be damaged.
//
// etcd and containerd keep their state in such files. bbolt trusts them: a damaged page is a panic or
// a segmentation fault, often in a goroutine where no caller can recover. So a file is checked before
// its program opens it.
package boltfile

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime/debug"
	"slices"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
)

// ErrInUse means that a running program has opened the file.
var ErrInUse = errors.New("the database is in use")

// DamagedError means that the content of a file is not what its program has written.
type DamagedError struct {
	Path  string
	Cause error
}

func (e *DamagedError) Error() string { return fmt.Sprintf("%s is damaged (%v)", e.Path, e.Cause) }

// lockTimeout is how long Read waits for a program that has opened the file.
const lockTimeout = 100 * time.Millisecond

// Check returns the error of Read.
func Check(path string) error { return Read(path, func(*bbolt.Tx) error { return nil }) }

// Read checks the structure of a file, and then calls read. It does not change the file. The error is
// fs.ErrNotExist if the file is missing or empty, because bbolt then creates a new database. Errors
// and panics of read count as a *DamagedError.
func Read(path string, read func(*bbolt.Tx) error) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}

	if info.Size() == 0 {
		return fmt.Errorf("%s is empty: %w", path, fs.ErrNotExist)
	}

	err = view(path, read)

	switch {
	case err == nil, IsEnvironmentError(err):
		return err
	case errors.Is(err, bbolterrors.ErrTimeout):
		return fmt.Errorf("%s: %w", path, ErrInUse)
	}

	return &DamagedError{Path: path, Cause: err}
}

// ReadRecords is like Read. It calls visit for each bucket in the nested bucket with the given names, if
// that exists. get returns the value of a key in the visited bucket, and is valid only during the call.
func ReadRecords(path string, names []string, visit func(get func(key []byte) []byte)) error {
	return Read(path, func(tx *bbolt.Tx) error {
		parent := tx.Cursor().Bucket()
		for _, name := range names {
			if parent = parent.Bucket([]byte(name)); parent == nil {
				return nil
			}
		}

		return parent.ForEachBucket(func(name []byte) error {
			visit(parent.Bucket(name).Get)
			return nil
		})
	})
}

// IsEnvironmentError reports whether a file was not read for lack of permission, memory or file
// descriptors. Such an error is no evidence of damage.
func IsEnvironmentError(err error) bool {
	causes := []error{fs.ErrPermission, syscall.ENOMEM, syscall.EMFILE, syscall.ENFILE}
	return slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) })
}

// view calls read with a checked transaction. It turns panics, and faults in the mapped file, into errors.
func view(path string, read func(*bbolt.Tx) error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))

	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("%v", cause)
		}
	}()

	db, err := bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: lockTimeout})
	if err != nil {
		return err
	}
	defer db.Close()

	return db.View(func(tx *bbolt.Tx) error {
		info, err := os.Stat(path)
		if err != nil {
			return err
		}

		// bbolt maps the file into memory, where reading the missing pages of a truncated one is a fault.
		if info.Size() < tx.Size() {
			return fmt.Errorf("it has %d of %d bytes", info.Size(), tx.Size())
		}

		// bbolt's own check runs in other goroutines, so it needs a tree that is known to be readable.
		if err := walk(tx.Cursor().Bucket()); err != nil {
			return err
		}

		// Read all problems, or the goroutine of the check would outlive the transaction.
		for problem := range tx.Check() {
			err = cmp.Or(err, problem)
		}

		if err != nil {
			return err
		}

		return read(tx)
	})
}

// walk visits each entry of a bucket and of the buckets in it, both in order and by a search. Only a search reads the
// keys in branch pages, so iteration alone would miss damage there.
func walk(bucket *bbolt.Bucket) error {
	var previous []byte

	search := bucket.Cursor()

	return bucket.ForEach(func(key, value []byte) error {
		found, _ := search.Seek(key)
		if bytes.Compare(previous, key) >= 0 || !bytes.Equal(found, key) {
			return errors.New("its keys are out of order")
		}

		previous = key

		// Only an entry without a value can be a nested bucket.
		if value != nil {
			return nil
		}

		if child := bucket.Bucket(key); child != nil {
			return walk(child)
		}

		return nil
	})
}
