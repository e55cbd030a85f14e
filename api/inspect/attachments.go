package inspect

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	maxAttachments     = 100 // attachments of one description
	maxAttachmentFiles = 20  // files of one attachment
	maxSignatureSearch = 200 // attachments of a manifest that are searched for a signature
)

// findAttachments returns the referrers of subject and the manifests under its attachment tags. Only
// Digest, Subject, Form and Tag are set.
func (r *reader) findAttachments(ctx context.Context, subject digest.Digest) (found []admin.Attachment) {
	digests, err := r.store.Attachments(r.repo, subject)
	if err != nil {
		r.warn("attachments are not shown, because this node cannot read its metadata")
	}
	if len(digests) == 0 {
		return nil
	}
	seen := map[digest.Digest]bool{"": true, subject: true}
	add := func(d digest.Digest, form, tag string) {
		if !seen[d] {
			seen[d] = true
			found = append(found, admin.Attachment{Digest: d, Subject: subject, Form: form, Tag: tag})
		}
	}
	for _, tag := range oci.AttachmentTags(subject) {
		d := r.store.Tagged(r.repo, tag)
		if tag != oci.ReferrersTag(subject) {
			add(d, admin.FormTag, tag)
		} else if !seen[d] { // the index under this tag only lists referrers
			seen[d] = true
			if index := r.readManifest(ctx, d); index != nil {
				for _, entry := range index.Manifests {
					digests = append(digests, entry.Digest)
				}
			}
		}
	}
	for _, d := range digests {
		add(d, admin.FormReferrer, "")
	}
	return found
}

// isSigned reports whether a signature is attached to d itself. A signature on a platform's image does not
// cover the index that lists it.
func (r *reader) isSigned(ctx context.Context, d digest.Digest) bool {
	found := r.findAttachments(ctx, d)
	return slices.ContainsFunc(found[:min(len(found), maxSignatureSearch)], func(a admin.Attachment) bool {
		if strings.HasSuffix(a.Tag, ".sig") { // by name, because many signatures make the manifest too large for the metadata
			return true
		}
		m := r.readManifest(ctx, a.Digest)
		return m != nil && m.attachmentKind() == admin.KindSignature
	})
}

// describeAttachments returns the attachments of root and of its index entries, including attachments of
// attachments.
func (r *reader) describeAttachments(ctx context.Context, root digest.Digest, entries []indexEntry) []admin.Attachment {
	queue := r.findAttachments(ctx, root)
	for _, e := range entries {
		if e.isAttestation() {
			subject, err := oci.ParseDigest(e.Annotations[attestedDigestAnnotation])
			if err != nil {
				subject = root
			}
			queue = append(queue, admin.Attachment{Digest: e.Digest, Subject: subject, Form: admin.FormIndex})
		}
	}
	for _, e := range entries {
		if !e.isAttestation() && len(queue) <= 2*maxAttachments {
			queue = append(queue, r.findAttachments(ctx, e.Digest)...)
		}
	}
	described := []admin.Attachment{}
	seen := map[digest.Digest]bool{root: true}
	for i := 0; i < len(queue); i++ {
		a := queue[i]
		if seen[a.Digest] { // BuildKit's newer attestations are both entries and referrers
			continue
		}
		if len(seen) > maxAttachments {
			r.warn("only the first %d attachments are shown", maxAttachments)
			break
		}
		seen[a.Digest] = true
		if r.fillAttachment(ctx, &a) {
			described = append(described, a)
			if len(queue) <= 2*maxAttachments {
				queue = append(queue, r.findAttachments(ctx, a.Digest)...)
			}
		}
	}
	slices.SortStableFunc(described, func(a, b admin.Attachment) int { return cmp.Compare(rankAttachment(a, root), rankAttachment(b, root)) })
	return described
}

// rankAttachment puts the signatures of root first, then its other attachments, then all the rest.
func rankAttachment(a admin.Attachment, root digest.Digest) int {
	switch {
	case a.Subject != root:
		return 2
	case a.Kind != admin.KindSignature:
		return 1
	}
	return 0
}

// fillAttachment sets the kind, size and files of a. It returns false if the repository lacks the
// attachment's manifest.
func (r *reader) fillAttachment(ctx context.Context, a *admin.Attachment) bool {
	_, size, _, err := r.store.Manifest(r.repo, a.Digest)
	if err != nil {
		return false
	}
	a.Kind = admin.KindOther
	a.Size = size
	kindOfTag := cmp.Or(classifyTag(a.Tag), admin.KindOther)
	if m := r.readManifest(ctx, a.Digest); m != nil {
		a.Kind, a.Size, a.ArtifactType = m.attachmentKind(), sizeSet{}.add(m).total(), admin.Truncate(m.declaredType(), maxNameSize)
		a.Files = r.listFiles(m, maxAttachmentFiles)
		for i := range a.Files {
			a.Files[i].Kind = m.layerKind(m.Layers[i])
			if a.Files[i].Kind == admin.KindOther {
				a.Files[i].Kind = kindOfTag
			}
		}
	}
	if a.Kind == admin.KindOther {
		a.Kind = kindOfTag
	}
	return true
}

// HasKind reports whether an attachment, or one of its files, is of one of the kinds. tag is empty for a
// referrer. Without the manifest's body, it reports whether that is possible.
func HasKind(kinds []string, tag string, body []byte) bool {
	kindOfTag := classifyTag(tag)
	isWanted := func(kind string) bool {
		if kind == admin.KindOther {
			kind = cmp.Or(kindOfTag, kind)
		}
		return slices.Contains(kinds, kind)
	}
	var m manifest
	switch {
	case tag != "" && kindOfTag == "": // the index under the referrers tag would bring along every kind
		return false
	case m.decode(body) == nil:
		return isWanted(m.attachmentKind()) || slices.ContainsFunc(m.Layers, func(layer descriptor) bool { return isWanted(m.layerKind(layer)) })
	case kindOfTag == admin.KindSignature || kindOfTag == admin.KindSBOM:
		return isWanted(kindOfTag)
	}
	return slices.ContainsFunc([]string{admin.KindAttestation, admin.KindSBOM, admin.KindProvenance, admin.KindOther}, isWanted) ||
		(tag == "" && isWanted(admin.KindSignature))
}

// classifyTag returns the kind that the suffix of one of cosign's tags stands for, or "".
func classifyTag(tag string) string {
	_, suffix, _ := strings.Cut(tag, ".")
	return map[string]string{"sig": admin.KindSignature, "att": admin.KindAttestation, "sbom": admin.KindSBOM}[suffix]
}

// ListDownloads returns what a user downloads to get an attachment. That is its files, or its manifest
// if it has none or if the manifest holds the signatures, as under cosign's .sig tags. The size of the
// manifest's entry is that of the whole attachment.
func ListDownloads(a admin.Attachment) []admin.ImageFile {
	if len(a.Files) > 0 && !strings.HasSuffix(a.Tag, ".sig") {
		return a.Files
	}
	return []admin.ImageFile{{Digest: a.Digest, Size: a.Size, MediaType: oci.TypeImage, Kind: a.Kind}}
}

// DescribeFile returns the most telling name or type of a download of a.
func DescribeFile(a admin.Attachment, f admin.ImageFile) string {
	if f.Digest == a.Digest && len(a.Files) > 0 {
		f = a.Files[0]
	}
	return cmp.Or(f.Name, f.PredicateType, a.ArtifactType, f.MediaType)
}

// DescribeForm returns how a is attached, for people.
func DescribeForm(a admin.Attachment) string {
	switch a.Form {
	case admin.FormTag:
		return "cosign tag"
	case admin.FormIndex:
		return "in the index"
	}
	return a.Form
}

// DescribeSubject returns the platform or the other attachment that a belongs to, or "" if it belongs to
// the described image itself.
func DescribeSubject(details admin.ImageDetails, a admin.Attachment) string {
	if a.Subject == details.Digest {
		return ""
	}
	for _, p := range details.Platforms {
		if p.Digest == a.Subject && p.Platform != "" {
			return p.Name()
		}
	}
	short := admin.Truncate(a.Subject.String(), len("sha256:")+12)
	for _, other := range details.Attachments {
		if other.Digest == a.Subject {
			return KindLabel(other.Kind) + " " + short
		}
	}
	return short
}
