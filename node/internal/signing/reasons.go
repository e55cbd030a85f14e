package signing

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/sigstore/sigstore-go/pkg/tlog"
	"github.com/sigstore/sigstore-go/pkg/verify"
)

const staleRootAdvice = ": the root is stale or that of another Sigstore, so refresh the signer's trustedRoot"

// rank orders reasons by how far a file has come in its verification.
type rank int

const (
	rankMalformed rank = iota
	rankUnknownAuthority
	rankInvalid
	rankIdentity
)

// reason says why a keyless signature does not count. It only words a refusal, and never decides one.
type reason struct {
	rank rank
	text string // completes "what is attached to the image"
}

// rejection is the reason why one file does not count for one signer.
type rejection struct {
	signer        string
	predicateType string // unverified below rankIdentity, and "" if unknown
	*reason
}

// selectReason returns the best explanation of an unmet need, or nil. Among equals, it is the first, which is the newest file's.
func selectReason(rejections []rejection, n need) (best *reason) {
	for _, r := range rejections {
		isRelevant := r.signer == n.signer && (r.predicateType == "" || r.predicateType == n.predicateType)
		if isRelevant && (best == nil || r.rank > best.rank) {
			best = r.reason
		}
	}
	return best
}

func (f signedFile) rejectAsMalformed(signers []*signer, err error) (rejections []rejection) {
	malformed := &reason{rankMalformed, "cannot be read as a keyless signature: " + quoteError(err)}
	for _, s := range signers {
		if len(s.roots) > 0 {
			rejections = append(rejections, rejection{s.Name, f.declaredType, malformed})
		}
	}
	return rejections
}

// explainFailure finds the cause of the library's error, which has no type, by repeating single steps of the verification.
func (r *trustedRoot) explainFailure(file *keylessFile, failure error) *reason {
	leaf := file.certificate
	chains, err := verify.VerifyLeafCertificate(leaf.NotBefore, leaf, r.material)
	if err != nil {
		return &reason{rankUnknownAuthority, fmt.Sprintf("has a certificate from an authority that the trusted root lacks, %.100q", leaf.Issuer) + staleRootAdvice}
	}
	logs := r.material.RekorLogs()
	entries, _ := file.TlogEntries() // parseKeyless has validated them
	isInKnownLog := func(e *tlog.Entry) bool { return logs[hex.EncodeToString([]byte(e.LogKeyID()))] != nil }
	var times []time.Time
	for _, e := range entries {
		if isInKnownLog(e) && e.HasInclusionPromise() {
			times = append(times, e.IntegratedTime())
		}
	}
	stamps, _, _ := verify.VerifySignedTimestamp(file, r.material) // an error leaves none
	for _, stamp := range stamps {
		times = append(times, stamp.Time)
	}
	text := "is not valid: " + quoteError(failure)
	switch {
	case len(logs) > 0 && len(entries) == 0:
		text = "has no log entry, which the trusted root requires: sign again, with the upload to the transparency log"
	case len(logs) > 0 && !slices.ContainsFunc(entries, isInKnownLog):
		text = "is in a log that the trusted root lacks" + staleRootAdvice
	case len(times) == 0:
		text = "has no timestamp of its signature from an authority of the trusted root: sign again with one, or refresh a stale trustedRoot"
	case slices.ContainsFunc(times, leaf.NotAfter.Before):
		text = "was signed after its certificate had expired: sign again"
	case len(r.material.CTLogs()) > 0 && verify.VerifySignedCertificateTimestamp(chains, 1, r.material) != nil:
		text = "has a certificate that is in no certificate log of the trusted root" + staleRootAdvice
	}
	return &reason{rankInvalid, text}
}

// quoteError returns one short line, because the library's errors can repeat its input.
func quoteError(err error) string {
	text := fmt.Sprintf("%.200s", err)
	return fmt.Sprintf("%q", strings.Join(strings.Fields(text), " "))
}
