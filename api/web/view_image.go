package web

import (
	"cmp"
	"maps"
	"net/url"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/inspect"
)

// Order is the order of a list, whose headings link to the other orders.
type Order struct {
	By    string     // one of the orders of package inspect
	Path  string     // of the page
	Query url.Values // parameters that the links keep
	Limit int        // number of rows that were sorted, if the list has more; otherwise 0
}

// URL returns the address of the list's first page in the order by.
func (o Order) URL(by string) string {
	query := url.Values{"sort": {by}}
	maps.Copy(query, o.Query)
	return o.Path + "?" + query.Encode()
}

// Heading is the heading of a column by which a list can be sorted.
type Heading struct {
	Title, Class, URL string
	Direction         string // value of aria-sort; empty if the list is in another order
}

// Heading returns the heading for the order by.
func (o Order) Heading(by, title, class string) Heading {
	h := Heading{Title: title, Class: class, URL: o.URL(by)}
	if o.By == by {
		h.Direction = "descending"
		if by == inspect.ByName {
			h.Direction = "ascending"
		}
	}
	return h
}

// Match is a repository that has the digest or the tag that was searched for.
type Match struct {
	Repository string
	Tag        string // empty for a digest
	Digest     string // of the manifest; empty for a tag, and if the digest is that of a blob
}

// KindLabel returns the kind of the tag's artifact, or "" for an image, which needs no label.
func (t Tag) KindLabel() string {
	if t.Kind == admin.KindImage {
		return ""
	}
	return inspect.KindLabel(t.Kind)
}

// HasSigned reports whether a listed tag is marked as signed.
func (r Repository) HasSigned() bool {
	return slices.ContainsFunc(r.Tags, func(t Tag) bool { return t.IsSigned })
}

// HasSigned reports whether a listed tag is marked as signed.
func (i Images) HasSigned() bool {
	return slices.ContainsFunc(i.Repositories, func(l Listed) bool { return l.Newest.IsSigned })
}

// Path returns the address of the page, without a query.
func (i Image) Path() string {
	if i.Tag == "" {
		return "/images/" + i.Name + "@" + i.Digest
	}
	return "/images/" + i.Name + ":" + i.Tag
}

// ListPinnableTags returns the tag of the page, or for a digest the image's tags.
func (i Image) ListPinnableTags() []string {
	if i.Tag == "" {
		return i.Tags
	}
	return []string{i.Tag}
}

// HasDetails reports whether the section of details has a row. A config may be empty.
func (i Image) HasDetails() bool {
	d := i.Details
	c := cmp.Or(i.Details.Config, new(admin.ImageConfig))
	return d.SelectedPlatform()+d.ArtifactType+c.User+c.WorkingDir != "" || !d.Created.IsZero() ||
		len(c.Entrypoint)+len(c.Command)+len(c.Ports)+len(c.Env) > 0
}

// File is a file that can be downloaded.
type File struct {
	admin.ImageFile
	URL string
}

// IsText reports whether a browser can show the file as plain text.
func (f File) IsText() bool { return inspect.IsText(f.ImageFile) }

func (i Image) toFile(manifest string, f admin.ImageFile) File {
	return File{f, "/download?" + url.Values{"repo": {i.Name}, "ref": {manifest}, "digest": {f.Digest.String()}}.Encode()}
}

// Files returns the files of an artifact that is not an image.
func (i Image) Files() (files []File) {
	for _, f := range i.Details.Files {
		files = append(files, i.toFile(i.Details.Selected.String(), f))
	}
	return files
}

// AttachedFile is a row of the table of attachments.
type AttachedFile struct {
	File
	Manifest string // digest of the attachment
	About    string // its name or type
	Source   string // how it is attached
	Subject  string // the platform or the other attachment that it belongs to; empty for the image itself
}

// AttachedFiles returns a row for each download of each attachment.
func (i Image) AttachedFiles() (rows []AttachedFile) {
	for _, a := range i.Details.Attachments {
		for _, f := range inspect.ListDownloads(a) {
			rows = append(rows, AttachedFile{i.toFile(a.Digest.String(), f), a.Digest.String(),
				inspect.DescribeFile(a, f), inspect.DescribeForm(a), inspect.DescribeSubject(i.Details, a)})
		}
	}
	return rows
}
