package restic

import (
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"path"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	signer "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
)

// bucket has the files of a repository on S3. It needs three kinds of requests, for which a client library would
// add megabytes to each process of a node.
type bucket struct {
	endpoint     url.URL // scheme and host
	name, prefix string  // the prefix is empty, or ends with a slash
	region       string
	credentials  aws.Credentials
	transport    http.RoundTripper
}

// canAskStore reports whether the repository is on S3, and this process has its key. Without one, restic may use the
// role of its machine.
func (r *Repository) canAskStore() bool {
	return strings.HasPrefix(r.Location, "s3:") && r.Secret["AWS_ACCESS_KEY_ID"] != ""
}

func newBucket(r *Repository) *bucket {
	b := &bucket{
		region: cmp.Or(r.Secret[regionKey], "us-east-1"),
		credentials: aws.Credentials{
			AccessKeyID:     r.Secret["AWS_ACCESS_KEY_ID"],
			SecretAccessKey: r.Secret["AWS_SECRET_ACCESS_KEY"],
			SessionToken:    r.Secret["AWS_SESSION_TOKEN"],
		},
	}

	address := strings.TrimPrefix(r.Location, "s3:")
	if !strings.Contains(address, "://") { // as restic reads it
		address = "https://" + address
	}

	if u, err := url.Parse(address); err == nil { // otherwise restic has already failed
		b.endpoint = url.URL{Scheme: u.Scheme, Host: u.Host}
		b.name, b.prefix, _ = strings.Cut(strings.Trim(u.Path, "/")+"/", "/")
	}

	transport := &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true}
	if r.Dial != nil {
		transport.Proxy = nil
		transport.DialContext = func(ctx context.Context, _, address string) (net.Conn, error) {
			return r.Dial(ctx, address)
		}
	}

	b.transport = transport

	return b
}

func (b *bucket) list(ctx context.Context, name string) (found []string, _ error) {
	query := url.Values{"list-type": {"2"}, "prefix": {b.prefix + name}, "max-keys": {strconv.Itoa(maxListedFiles)}}

	answer, err := b.send(ctx, http.MethodGet, "", query, "")

	for _, key := range answer.Keys[:min(len(answer.Keys), maxListedFiles)] {
		// A hostile server must not make this process delete other files. Keys that end with a slash imitate directories.
		file, _ := strings.CutPrefix(key, b.prefix)
		isBelow := strings.HasSuffix(name, "/") && strings.HasPrefix(file, name)

		if file == path.Clean(file) && (file == name || isBelow) {
			found = append(found, file)
		}
	}

	return found, err
}

func (b *bucket) remove(ctx context.Context, name string) error {
	_, err := b.send(ctx, http.MethodDelete, b.prefix+name, nil, "")

	// Amazon S3 answers 204 for a file that is gone already, and some other stores this code.
	if refusal, ok := errors.AsType[*bucketError](err); ok && refusal.code == "NoSuchKey" {
		return nil
	}

	return err
}

func (b *bucket) move(ctx context.Context, from, to string) error {
	answer, err := b.send(ctx, http.MethodPut, b.prefix+to, nil, b.prefix+from)
	if err == nil && answer.Code != "" { // a copy can fail after S3 has sent the status 200
		err = fmt.Errorf("%w: S3 has not finished the copy", ErrUnreachable)
	}

	if err != nil {
		return err
	}

	return b.remove(ctx, from)
}

// bucketError is an answer of S3 that a repetition would not change.
type bucketError struct {
	status        int
	code, message string // as the store has sent them, so Error quotes neither; they may be empty
}

func (e *bucketError) Error() string { return fmt.Sprintf("S3 answers with the status %d", e.status) }

// bucketAnswer has the fields of a list, and of an error.
type bucketAnswer struct {
	Keys []string `xml:"Contents>Key"`

	Code, Message, Region string
}

// send sends a request without a body for an object, or with "" for the bucket. It follows the bucket to its region.
// source is the key of an object to copy, or "".
func (b *bucket) send(ctx context.Context, method, key string, query url.Values, source string) (bucketAnswer, error) {
	answer, err := b.sendOnce(ctx, method, key, query, source)
	if err == nil || answer.Region == "" || answer.Region == b.region {
		return answer, err
	}

	b.region = answer.Region
	if b.endpoint.Host == "s3.amazonaws.com" {
		b.endpoint.Host = "s3." + b.region + ".amazonaws.com"
	}

	return b.sendOnce(ctx, method, key, query, source)
}

const (
	emptyBodyHash  = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855" // SHA-256
	maxAnswerBytes = 1 << 20
)

// escapePath escapes a path as S3 does to check a signature. Unlike net/url, that includes = and +.
func escapePath(name string) string {
	return strings.NewReplacer("%2F", "/", "+", "%20").Replace(url.QueryEscape(name))
}

func (b *bucket) sendOnce(
	ctx context.Context, method, key string, query url.Values, source string,
) (answer bucketAnswer, _ error) {
	target := b.endpoint
	target.Path = "/" + b.name + "/" + key
	target.RawPath = escapePath(target.Path)
	target.RawQuery = query.Encode()

	req, err := http.NewRequestWithContext(ctx, method, target.String(), nil)
	if err != nil {
		return answer, err
	}

	req.Header.Set("X-Amz-Content-Sha256", emptyBodyHash)

	if source != "" {
		req.Header.Set("X-Amz-Copy-Source", escapePath("/"+b.name+"/"+source))
	}

	forS3 := func(o *signer.SignerOptions) { o.DisableURIPathEscaping = true }

	err = signer.NewSigner(forS3).SignHTTP(ctx, b.credentials, req, emptyBodyHash, "s3", b.region, time.Now())
	if err != nil {
		return answer, err
	}

	resp, err := b.transport.RoundTrip(req)
	if err != nil {
		return answer, fmt.Errorf("%w: %w", ErrUnreachable, err)
	}
	defer resp.Body.Close()

	if method == http.MethodDelete && resp.StatusCode < http.StatusMultipleChoices {
		return answer, nil
	}

	err = xml.NewDecoder(io.LimitReader(resp.Body, maxAnswerBytes)).Decode(&answer)
	answer.Region = cmp.Or(answer.Region, resp.Header.Get("X-Amz-Bucket-Region"))

	switch code := resp.StatusCode; {
	case code >= http.StatusInternalServerError || code == http.StatusTooManyRequests:
		return answer, fmt.Errorf("%w: S3 answers with the status %d", ErrUnreachable, code)
	case code != http.StatusOK:
		return answer, &bucketError{status: code, code: answer.Code, message: answer.Message}
	case err != nil: // it must not pass for an empty list
		return answer, fmt.Errorf("%w: the answer of S3 is incomplete", ErrUnreachable)
	}

	return answer, nil
}
