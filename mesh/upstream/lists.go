package upstream

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// Limits of a list. The byte limits cover all pages together.
const (
	pageSize    = "1000" // Amazon refuses more
	maxTags     = 1_000_000
	maxReferrer = 10_000

	// maxNameListBytes is large because Google sends a description of each tag with the list.
	maxNameListBytes = 64 << 20
	// maxReferrerListBytes is small because annotations are kept, and take several times
	// their JSON size in memory.
	maxReferrerListBytes = 8 << 20
)

// Tags lists the tags of a repository, in the registry's order, each once. Names
// that no tag may have are left out. An error is the last element.
func (r *Registry) Tags(ctx context.Context, repository string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		q, err := r.request(repository, "tags", "list", oci.ErrNameUnknown)
		if err != nil {
			yield("", err)
			return
		}
		r.names(ctx, q, maxTags, yield, func(body []byte, add entryDecoder[string]) error {
			return json.Unmarshal(body, &struct{ Tags *entryDecoder[string] }{&add})
		}, oci.CheckTag)
	}
}

// entryDecoder decodes a JSON array by calling itself with one entry at a time. The first error
// stops it, so that a hostile array is refused before it is held in memory.
type entryDecoder[T any] func(T) error

// UnmarshalJSON implements json.Unmarshaler.
func (add *entryDecoder[T]) UnmarshalJSON(array []byte) error {
	dec := json.NewDecoder(bytes.NewReader(array))
	if open, err := dec.Token(); err != nil || open != json.Delim('[') || *add == nil {
		return errors.New("expected one list")
	}
	for dec.More() {
		var entry T
		if err := dec.Decode(&entry); err != nil {
			return err
		}
		if err := (*add)(entry); err != nil {
			return err
		}
	}
	return nil
}

// names yields each name of a paged list once, except those that fail validate. decodePage
// passes the entries of one page to add. More than limit names, in the list or on one page,
// are an error.
func (r *Registry) names(ctx context.Context, q request, limit int, yield func(string, error) bool,
	decodePage func(body []byte, add entryDecoder[string]) error, validate func(string) error,
) {
	q.url.RawQuery = "n=" + pageSize
	seen := map[string]bool{}
	err := r.pages(ctx, q, maxNameListBytes, func(body []byte) (hasNew bool, err error) {
		entries := 0
		err = decodePage(body, func(name string) error {
			entries++
			switch {
			case entries <= limit && (seen[name] || validate(name) != nil):
				return nil
			case entries > limit || len(seen) == limit:
				return fmt.Errorf("more than %d names", limit)
			}
			seen[name], hasNew = true, true
			if !yield(name, nil) {
				return errStopped
			}
			return nil
		})
		return hasNew, err
	})
	if err != nil && !errors.Is(err, errStopped) {
		yield("", err)
	}
}

var errStopped = errors.New("the caller has enough")

// pages hands read one page of a list after the other, while there are more and
// each brings something new.
func (r *Registry) pages(ctx context.Context, q request, maxBytes int64, read func([]byte) (more bool, err error)) error {
	first := *q.url
	incomplete := false // Artifactory's links lack a part of the repository's path
	for remaining := maxBytes; ; {
		resp, err := r.do(ctx, q)
		if q.url.Path != first.Path && (errors.Is(err, q.missing) || errors.Is(err, oci.ErrDenied)) {
			incomplete = true
			q.url.Path, q.url.RawPath = first.Path, first.RawPath
			resp, err = r.do(ctx, q)
		}
		if err != nil {
			return err
		}
		body, err := readAll(resp, remaining) // whole, since a caller may ask for more while it reads
		remaining -= int64(len(body))
		more := false
		if err == nil {
			more, err = read(body)
		}
		switch {
		case errors.Is(err, errStopped):
			return err
		case errors.Is(err, errTooLong):
			return oci.ErrUnavailable.Because("%s sent a list of more than %d MiB", r.cfg.Host, maxBytes>>20)
		case err != nil:
			return r.unusable(err)
		}
		next, ok := nextPage(resp.Request.URL, resp.Header)
		if !ok || !more {
			return nil
		}
		if incomplete {
			next.Path, next.RawPath = first.Path, first.RawPath
		}
		q.url = next
	}
}

// nextPage returns where the Link header of an answer from u leads.
func nextPage(u *url.URL, h http.Header) (*url.URL, bool) {
	for _, value := range h.Values("Link") {
		target, ok := parseLink(value)
		if !ok {
			continue
		}
		next, err := u.Parse(target)
		if err != nil || next.Scheme != "https" && next.Scheme != "http" {
			continue
		}
		next.User = nil
		keepTLS(u, next)
		return next, true
	}
	return nil, false
}

// parseLink finds the target with the relation "next" in a Link header (RFC 8288).
func parseLink(s string) (target string, ok bool) {
	for {
		_, after, found := strings.Cut(s, "<")
		if !found {
			return "", false
		}
		target, rest, closed := strings.Cut(after, ">")
		if !closed {
			return "", false
		}
		parameters, _, _ := strings.Cut(rest, "<")
		for p := range strings.FieldsFuncSeq(parameters, func(c rune) bool { return c == ';' || c == ',' }) {
			name, value, _ := strings.Cut(p, "=")
			if strings.EqualFold(strings.TrimSpace(name), "rel") && strings.EqualFold(strings.Trim(value, ` "`), "next") {
				return target, true
			}
		}
		s = rest
	}
}

// Referrers lists the manifests that have the manifest d as their subject, such as
// signatures. Registries without an API for that have a tag with the list, or none.
// Cosign's own tags are not among them: see SignatureTags.
func (r *Registry) Referrers(ctx context.Context, repository string, d digest.Digest) ([]oci.Descriptor, error) {
	if _, err := oci.ParseDigest(d.String()); err != nil {
		return nil, err
	}
	q, err := r.request(repository, "referrers", d.String(), oci.ErrManifestUnknown)
	if err != nil {
		return nil, err
	}
	q.accept = oci.TypeIndex
	var all []oci.Descriptor
	seen := map[digest.Digest]bool{}
	err = r.pages(ctx, q, maxReferrerListBytes, func(body []byte) (bool, error) {
		page, err := parseReferrers(body)
		before := len(all)
		for _, d := range page {
			if !seen[d.Digest] {
				seen[d.Digest] = true
				all = append(all, d)
			}
		}
		if len(all) > maxReferrer {
			return false, fmt.Errorf("more than %d referrers", maxReferrer)
		}
		return len(all) > before, err
	})
	switch statusOf(err) {
	case http.StatusNotFound, http.StatusBadRequest, http.StatusMethodNotAllowed, http.StatusNotAcceptable, http.StatusNotImplemented:
		return r.taggedReferrers(ctx, repository, d)
	}
	return all, err
}

// taggedReferrers reads the list under the tag that clients keep where a registry
// has no API (distribution-spec, "Referrers Tag Schema"). It looks before it pulls.
func (r *Registry) taggedReferrers(ctx context.Context, repository string, d digest.Digest) ([]oci.Descriptor, error) {
	head, err := r.Head(ctx, repository, dashed(d))
	if errors.Is(err, oci.ErrManifestUnknown) || err == nil && head.MediaType != oci.TypeIndex {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	_, body, err := r.Manifest(ctx, repository, head.Digest.String())
	if err != nil {
		return nil, err
	}
	all, err := parseReferrers(body)
	if err != nil {
		return nil, r.unusable(err)
	}
	return all, nil
}

// parseReferrers reads an index with all that it says about each manifest.
func parseReferrers(body []byte) ([]oci.Descriptor, error) {
	var all []oci.Descriptor
	add := entryDecoder[oci.Descriptor](func(d oci.Descriptor) error {
		if len(all) == maxReferrer {
			return fmt.Errorf("more than %d referrers", maxReferrer)
		}
		all = append(all, d)
		_, err := oci.ParseDigest(d.Digest.String())
		return err
	})
	if err := json.Unmarshal(body, &struct{ Manifests *entryDecoder[oci.Descriptor] }{&add}); err != nil {
		return nil, err
	}
	return all, nil
}

// SignatureTags returns the tags under which cosign keeps what belongs to a
// manifest, whether the registry has a referrers API or not. Most do not exist.
func SignatureTags(d digest.Digest) []string {
	return []string{dashed(d) + ".sig", dashed(d) + ".att", dashed(d) + ".sbom"}
}

// dashed is a digest as a tag, cut to the length of one (sha512 is longer).
func dashed(d digest.Digest) string {
	hex := d.Encoded()
	return d.Algorithm().String() + "-" + hex[:min(len(hex), 64)]
}
