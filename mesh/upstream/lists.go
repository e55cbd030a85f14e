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
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Limits of a list. The byte limits cover all pages together.
const (
	pageSize      = 1000 // Amazon ECR refuses larger pages
	maxTags       = 1_000_000
	maxReferrers  = 10_000
	maxEmptyPages = 1000 // in a row

	// maxNameListBytes is large because Google sends a description of each tag with the list.
	maxNameListBytes = 64 << 20
	// maxReferrerListBytes is small because annotations are kept, and take several times
	// their JSON size in memory.
	maxReferrerListBytes = 8 << 20
)

// Tags lists a repository's tags in the registry's order, without duplicates or invalid names. An
// error is always the last element.
func (r *Registry) Tags(ctx context.Context, repository string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		q, err := r.newRequest(repository, "tags", "list", oci.ErrNameUnknown)
		if err != nil {
			yield("", err)
			return
		}
		r.yieldNames(ctx, q, maxTags, yield, func(body []byte, add entryDecoder[string]) error {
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

// yieldNames yields each name of a paged list once, except those that fail validate. decodePage
// passes the entries of one page to add. More than limit names, in the list or on one page,
// are an error.
func (r *Registry) yieldNames(ctx context.Context, q request, limit int, yield func(string, error) bool,
	decodePage func(body []byte, add entryDecoder[string]) error, validate func(string) error,
) {
	q.url.RawQuery = "n=" + strconv.Itoa(pageSize)
	seen := map[string]bool{}
	handlePage := func(body []byte) (page pageResult, err error) {
		entries := 0
		err = decodePage(body, func(name string) error {
			entries++
			if entries == pageSize {
				page.fullAfter = name
			} else {
				page.fullAfter = ""
			}
			switch {
			case entries <= limit && (seen[name] || validate(name) != nil):
				page.hasSeen = page.hasSeen || seen[name]
				return nil
			case entries > limit || len(seen) == limit:
				return fmt.Errorf("more than %d names", limit)
			}
			seen[name] = true
			page.hasNew = true
			if !yield(name, nil) {
				return errIterationStopped
			}
			return nil
		})
		return page, err
	}
	err := r.forEachPage(ctx, q, maxNameListBytes, handlePage)
	if len(seen) == 0 && statusCode(err) == http.StatusBadRequest { // the registry's pages may be smaller
		q.url.RawQuery = ""
		err = r.forEachPage(ctx, q, maxNameListBytes, handlePage)
	}
	if err != nil && !errors.Is(err, errIterationStopped) {
		yield("", err)
	}
}

var errIterationStopped = errors.New("the caller has enough")

// pageResult says whether and where a list continues after a page.
type pageResult struct {
	hasNew    bool     // the page had an entry that no earlier one had
	hasSeen   bool     // the page had an entry of an earlier one
	fullAfter string   // the last name of a page with exactly pageSize names; otherwise ""
	link      *url.URL // the target of the Link header; nil without one
}

func (p pageResult) isRepeat() bool { return p.hasSeen && !p.hasNew }

// forEachPage passes each page of a list to handlePage, until there is no next page or one only repeats
// earlier ones. An empty page does not end the list, because registries apply permissions after paging. All
// pages together may have maxBytes. The specification lets a registry omit the Link header, so a full page
// without one is followed by a request with "last".
func (r *Registry) forEachPage(ctx context.Context, q request, maxBytes int64, handlePage func([]byte) (pageResult, error)) error {
	p := pageReader{r: r, first: q, maxBytes: maxBytes, handlePage: handlePage}
	page, err := p.read(ctx, q.url)
	// A caller could only start again, and would meet the rate limit at the same page each time.
	ctx = withDefaultRateLimitRetries(ctx, maxRetryAfter)
	var followed url.URL
	for emptyPages := 0; err == nil && !page.isRepeat(); {
		emptyPages++
		if page.hasNew {
			emptyPages = 0
		}
		switch {
		case emptyPages > maxEmptyPages:
			return r.badResponseError(fmt.Errorf("more than %d empty pages in a row", maxEmptyPages))
		case page.link != nil && (page.hasNew || *page.link != followed):
			followed = *page.link
			page, err = p.follow(ctx, page.link)
		case page.link == nil && followed == url.URL{} && page.hasNew && page.fullAfter != "":
			page, err = p.read(ctx, p.withQuery(url.Values{"n": {strconv.Itoa(pageSize)}, "last": {page.fullAfter}}.Encode()))
			if isUnknownPage(err) {
				return nil // the registry takes only its own page tokens, so the list has ended
			}
		default:
			return nil
		}
		if isUnknownPage(err) { // callers would take the status for a list that does not exist
			return oci.ErrUnavailable.Because("%s does not send the next page of a list: it answered %d", r.cfg.Host, statusCode(err))
		}
	}
	return err
}

func isUnknownPage(err error) bool {
	s := statusCode(err)
	return !isFromTokenServer(err) && (s == http.StatusBadRequest || s == http.StatusNotFound || s == http.StatusMethodNotAllowed)
}

// pageReader reads the pages of one list.
type pageReader struct {
	r          *Registry
	first      request
	maxBytes   int64
	bytesRead  int64
	handlePage func([]byte) (pageResult, error)
}

// withQuery returns the URL of the first page with another query.
func (p *pageReader) withQuery(query string) *url.URL {
	u := *p.first.url
	u.RawQuery = query
	return &u
}

// follow reads the page that link names. It takes only the query from link, because registries get the rest
// wrong: Artifactory omits a part of the path, Nexus adds one, and behind a proxy they name an internal host or
// omit the port. Only if the query does not lead on is link requested as it is.
func (p *pageReader) follow(ctx context.Context, link *url.URL) (pageResult, error) {
	own := p.withQuery(link.RawQuery)
	page, err := p.read(ctx, own)
	if (isUnknownPage(err) || (err == nil && page.isRepeat() && page.link != nil)) && own.String() != link.String() {
		return p.read(ctx, link)
	}
	return page, err
}

// read passes the page at u to handlePage.
func (p *pageReader) read(ctx context.Context, u *url.URL) (page pageResult, err error) {
	r, q := p.r, p.first
	q.url = u
	resp, err := r.doWithAnonymousFallback(ctx, q)
	if err != nil {
		return page, err
	}
	body, err := readBody(resp, p.maxBytes-p.bytesRead) // frees the request slot first: handlePage may send requests of its own
	p.bytesRead += int64(len(body))
	isComplete := err == nil
	if isComplete {
		page, err = p.handlePage(body)
	}
	switch {
	case errors.Is(err, errIterationStopped):
		return page, err
	case errors.Is(err, errTooLong):
		return page, oci.ErrUnavailable.Because("%s sent a list of more than %d MiB", r.cfg.Host, p.maxBytes>>20)
	case err != nil && isComplete && r.isFromWebHost(resp):
		return page, r.badResponseError(errors.Join(errOtherHost, errWebPage, err))
	case err != nil && !r.transport.isRegistryURL(resp.Request.URL):
		return page, r.badResponseError(errors.Join(errOtherHost, err))
	case err != nil:
		return page, r.badResponseError(err)
	}
	page.link, _ = nextPageURL(resp.Request.URL, resp.Header)
	return page, nil
}

// nextPageURL returns the target of the "next" Link header, resolved against the request URL u.
func nextPageURL(u *url.URL, h http.Header) (*url.URL, bool) {
	for _, value := range h.Values("Link") {
		target, ok := parseNextLink(value)
		if !ok {
			continue
		}
		next, err := u.Parse(target)
		if err != nil || (next.Scheme != "https" && next.Scheme != "http") {
			continue
		}
		next.User = nil
		upgradeToHTTPS(u, next)
		return next, true
	}
	return nil, false
}

// parseNextLink returns the target with the relation "next" in a Link header value (RFC 8288).
func parseNextLink(s string) (target string, ok bool) {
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

// Referrers lists the manifests whose subject is d, such as signatures. If the registry has no
// referrers API, it reads the referrers tag. Cosign's own tags are not included; see oci.AttachmentTags.
func (r *Registry) Referrers(ctx context.Context, repository string, d digest.Digest) ([]oci.Descriptor, error) {
	all, support, err := r.ReferrersFromAPI(ctx, repository, d)
	if support == ReferrersAnswered {
		return all, err
	}
	return r.ReferrersFromTag(ctx, repository, d)
}

// ReferrersSupport says whether the referrers tag must stand in for the referrers API.
type ReferrersSupport int

const (
	// ReferrersAnswered means that the list or the error is the result.
	ReferrersAnswered ReferrersSupport = iota
	// ReferrersDeclined means that the tag has the list. The API may still answer for other subjects.
	ReferrersDeclined
	// ReferrersUnrouted means that the tag has the list, and that the registry does not know the API's route: its 404 is
	// not in the format of a registry's errors.
	ReferrersUnrouted
)

// ReferrersFromAPI is the first step of Referrers. It returns a list or an error only with ReferrersAnswered.
func (r *Registry) ReferrersFromAPI(
	ctx context.Context, repository string, d digest.Digest,
) ([]oci.Descriptor, ReferrersSupport, error) {
	if _, err := oci.ParseDigest(d.String()); err != nil {
		return nil, ReferrersAnswered, err
	}
	q, err := r.newRequest(repository, "referrers", d.String(), oci.ErrManifestUnknown)
	if err != nil {
		return nil, ReferrersAnswered, err
	}
	q.accept = oci.TypeIndex
	var all []oci.Descriptor
	seen := map[digest.Digest]bool{}
	err = r.forEachPage(ctx, q, maxReferrerListBytes, func(body []byte) (pageResult, error) {
		page, err := parseReferrers(body)
		before := len(all)
		for _, d := range page {
			if !seen[d.Digest] {
				seen[d.Digest] = true
				all = append(all, d)
			}
		}
		if len(all) > maxReferrers {
			return pageResult{}, fmt.Errorf("more than %d referrers", maxReferrers)
		}
		return pageResult{hasNew: len(all) > before, hasSeen: len(all)-before < len(page)}, err
	})
	if len(all) > 0 { // the API exists, so the tag cannot replace its later pages
		return all, ReferrersAnswered, err
	}
	if a, ok := errors.AsType[*statusError](err); ok && a.status == http.StatusNotFound && a.message == "" && !a.isTokenServer {
		return nil, ReferrersUnrouted, nil
	}
	switch statusCode(err) {
	case http.StatusNotFound, http.StatusBadRequest, http.StatusMethodNotAllowed, http.StatusNotAcceptable, http.StatusNotImplemented:
		return nil, ReferrersDeclined, nil
	}
	// Older versions of Harbor answer 401 for the unknown route, and GitHub redirects it to a web page.
	if (errors.Is(err, oci.ErrDenied) && !isFromTokenServer(err)) || errors.Is(err, errWebPage) {
		return nil, ReferrersDeclined, nil
	}
	return all, ReferrersAnswered, err
}

// ReferrersFromTag reads the index that clients store under a tag if a registry has no referrers API
// (distribution-spec, "Referrers Tag Schema"). It sends HEAD first, because a GET counts as a pull.
func (r *Registry) ReferrersFromTag(ctx context.Context, repository string, d digest.Digest) ([]oci.Descriptor, error) {
	head, err := r.Head(ctx, repository, oci.ReferrersTag(d))
	isSubject := head.Digest == d // GitLab reads the tag as that digest
	if errors.Is(err, oci.ErrManifestUnknown) || (err == nil && (head.MediaType != oci.TypeIndex || isSubject)) {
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
		return nil, r.badResponseError(err)
	}
	return all, nil
}

// parseReferrers returns the descriptors of an index, including their annotations.
func parseReferrers(body []byte) ([]oci.Descriptor, error) {
	var all []oci.Descriptor
	add := entryDecoder[oci.Descriptor](func(d oci.Descriptor) error {
		if len(all) == maxReferrers {
			return fmt.Errorf("more than %d referrers", maxReferrers)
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
