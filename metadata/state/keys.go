package state

import (
	"encoding/binary"
	"encoding/hex"
	"strings"

	"github.com/opencontainers/go-digest"
)

// Key layout. Every record is replicated: two replicas that have applied the same
// entries hold the same bytes.
//
//	key                                  value           purpose
//	0x01                                 progress        last applied command, log time
//	0x02                                 Cluster         identity and options of the mesh
//	0x03 uuid                            memberRecord    members, and tombstones of removed ones
//	0x04 request id                      receipt         result of a request, for retries
//	0x05 key                             settingRecord   values of other packages, such as accounts (level 3)
//	0x06                                 -               all manifest references are recorded (level 5)
//	0x07                                 log time        start of the history and of tag stamps (level 6)
//	0x08 number                          changeRecord    history of tags and manifests (level 6)
//	0x09                                 log time        fence: deadlines up to this time count as missed (level 6)
//	0x0a key                             settingRecord   sites that follow this mesh, their tokens and summaries (level 7)
//	0x0b                                 log time        pulls before this time are not known (level 8)
//	0x0c 00 'b' blob                     log index       the blob is saved in the bucket, and since when (level 11)
//	0x0c 00 'b' 'f' blob                 settingRecord   the fault of a marked blob's object (level 12)
//	0x0c 00 'b' 'n' name                 -               a snapshot that this mesh has begun there (level 11)
//	0x0c 00 'b' 'r'                      opaque          the result of the last save (level 11)
//	0x0c 00 'b' 's'                      ID              the save that has begun last (level 11)
//	0x0c 00 'f' repo 00 tag              deletedTag      a deleted tag that can no longer be put back (level 9)
//	0x0c 00 'h'                          true or -       there are stacks: from the start, or built from the history (level 9)
//	0x0c 00 's' repo 00 tag              tagStack        the images that a tag has named last (level 9)
//	0x0c 00 's' repo 00 tag 00 ^start    tagStack        pages of its earlier images, newest first (level 9)
//	0x0c repo 00 manifest                useRecord       last pull of a manifest (level 8)
//	0x0d repo 00 'l' blob                deletedBlob     a blob that a client has deleted (level 8)
//	0x0d repo 00 'm' manifest            deletedManifest a manifest whose deletion can be undone (level 8)
//	0x0d repo 00 't' tag                 deletedTag      the last deletion of a tag (level 8)
//	0x0e 'e' number                      AuditEntry      the audit trail (level 8)
//	0x0e 'i' group number                -               the entries of an auditGroup (level 8)
//	0x0e 'u' group                       AuditUsage      their number and size (level 8)
//	0x0f key                             settingRecord   cursors: how far each webhook has read the history (level 7)
//	0x10 repo 00 'g' manifest tag        tagStamp        tags of a manifest; the value is empty below level 6
//	0x10 repo 00 'l' blob                linkRecord      blobs of a repository
//	0x10 repo 00 'm' manifest            manifestRecord  manifests of a repository
//	0x10 repo 00 's' subject manifest    referrerRecord  referrers of a subject
//	0x10 repo 00 't' tag                 rawDigest       tags, in byte order
//	0x10 repo 00 'u' manifest            log time        untagged manifests, and since when (level 2)
//	0x20 digest 'l' repo                 -               repositories that link the blob
//	0x20 digest 'm' repo 00 manifest     -               manifests that reference the digest
//	0x20 digest 'p' repo                 linkRecord      repositories that store this manifest's body as a blob (level 2)
//	0x20 digest 'p' repo 00 manifest     linkRecord      deleted manifests that need the blob (level 8)
//	0x20 digest 'x'                      log time        the blob is lost, and since when
//
// The keys of a repository are adjacent, so listing repositories costs one seek
// each. A repository exists as long as it has a key. All uses of a digest are under
// the prefix "0x20 digest", and a manifest counts as referencing itself. An 'x' key
// exists only together with an 'l' or a 'p' key.
//
// Names contain no byte below '-', so the terminator 0x00 preserves their order.
// Digests are stored as rawDigest: the first byte fixes the length, and they sort
// like their text form.
const (
	keyProgress     = 0x01
	keyCluster      = 0x02
	keyMember       = 0x03
	keyReceipt      = 0x04
	keySetting      = 0x05
	keyComplete     = 0x06
	keyHistoryStart = 0x07
	keyChange       = 0x08
	keyFence        = 0x09
	keySite         = 0x0a
	keyPullsStart   = 0x0b
	keyUse          = 0x0c
	keyDeleted      = 0x0d
	keyAudit        = 0x0e
	keyCursor       = 0x0f
	keyRepo         = 0x10
	keyDigest       = 0x20

	kindManifestTag = 'g'
	kindLink        = 'l'
	kindManifest    = 'm'
	kindReferrer    = 's'
	kindTag         = 't'
	kindUntagged    = 'u'
	kindBodyBlob    = 'p'
	kindLost        = 'x'
)

// keyKinds describes each kind of key, indexed by its first byte. Snapshot streams with a kind that
// is missing here are rejected.
var keyKinds = [256]keyKind{
	keyProgress:     {restoreFrom: fromRestore},
	keyCluster:      {restoreFrom: fromMesh},
	keyMember:       {hasSuffix: true, restoreFrom: fromMesh},
	keyReceipt:      {hasSuffix: true, restoreFrom: fromNone},
	keySetting:      {hasSuffix: true, restoreFrom: fromBackupOrMesh},
	keyComplete:     {restoreFrom: fromBackup},
	keyHistoryStart: {restoreFrom: fromBackupOrNow},
	keyChange:       {hasSuffix: true, restoreFrom: fromBackup},
	keyFence:        {restoreFrom: fromMesh},
	keySite:         {hasSuffix: true, restoreFrom: fromBackup},
	keyPullsStart:   {restoreFrom: fromNow}, // the pulls since the backup are not known
	keyUse:          {hasSuffix: true, restoreFrom: fromBackup},
	keyDeleted:      {hasSuffix: true, restoreFrom: fromBackup},
	keyAudit:        {hasSuffix: true, restoreFrom: fromBackupOrMesh},
	keyCursor:       {hasSuffix: true, restoreFrom: fromBackup}, // with the history that they point into
	keyRepo:         {hasSuffix: true, restoreFrom: fromBackup},
	keyDigest:       {hasSuffix: true, restoreFrom: fromBackup},
}

// keyKind describes the shape of a key and how a backup restore treats it.
type keyKind struct {
	hasSuffix   bool // the key is longer than its first byte
	restoreFrom restoreSource
}

// restoreSource says where records of one kind come from when a backup is restored. See
// backupRewriter.
type restoreSource byte

const (
	unknownKind      restoreSource = iota
	fromRestore                    // generated by the restore
	fromBackup                     // copied from the backup
	fromMesh                       // kept from the target mesh
	fromBackupOrMesh               // from the backup if it has any, otherwise from the target mesh
	fromBackupOrNow                // from the backup if it has one, otherwise the log time of the restore
	fromNow                        // the log time of the restore, if the target mesh has such a record
	fromNone                       // dropped
)

// isKnownKey reports whether k has a known kind and shape. k must not be empty.
func isKnownKey(k []byte) bool {
	kind := keyKinds[k[0]]
	return kind.restoreFrom != unknownKind && kind.hasSuffix == (len(k) > 1)
}

// Length limits, in bytes. They affect the result of applying an entry, so all replicas must agree
// on them.
const (
	maxRepoLen = 255
	maxTagLen  = 128
	maxIDLen   = 128 // request and member IDs

	maxActorLen = 128 // longer account names are truncated; they appear only in values

	maxKeyLen = 1 + maxRepoLen + 2 + 2*65 + maxTagLen // upper bound for every key in the layout
)

// rawDigest is the binary form of a digest in keys and records: an algorithm byte followed by the
// hash. The zero value means no digest.
type rawDigest string

const (
	algSHA256 = 1
	algSHA512 = 2
)

// appendRawDigest appends the binary form of the digest d to b. ok is false unless d is a canonical
// sha256 or sha512 digest.
func appendRawDigest(b []byte, d string) (_ []byte, ok bool) {
	alg, hash, _ := strings.Cut(d, ":")
	switch {
	case alg == "sha256" && len(hash) == 64:
		b = append(b, algSHA256)
	case alg == "sha512" && len(hash) == 128:
		b = append(b, algSHA512)
	default:
		return b, false
	}
	for i := 0; i < len(hash); i += 2 {
		hi := unhex(hash[i])
		lo := unhex(hash[i+1])
		if hi > 15 || lo > 15 {
			return b, false
		}
		b = append(b, hi<<4|lo)
	}
	return b, true
}

// unhex returns the value of a lowercase hex digit, or 0xff for any other byte.
func unhex(c byte) byte {
	switch {
	case '0' <= c && c <= '9':
		return c - '0'
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10
	}
	return 0xff
}

func parseDigest(d string) (rawDigest, bool) {
	b, ok := appendRawDigest(make([]byte, 0, 65), d)
	return rawDigest(b), ok
}

func parseDigests(texts []string) (ds []rawDigest, ok bool) {
	for _, text := range texts {
		d, ok := parseDigest(text)
		if !ok {
			return nil, false
		}
		ds = append(ds, d)
	}
	return ds, true
}

// rawDigestLen returns the length of the rawDigest at the start of b, or 0 if there is none.
func rawDigestLen(b []byte) int {
	n := 0
	if len(b) > 0 {
		switch b[0] {
		case algSHA256:
			n = 33
		case algSHA512:
			n = 65
		}
	}
	if n > len(b) {
		return 0
	}
	return n
}

// formatDigest converts a rawDigest to its text form. It returns "" unless b is exactly one
// rawDigest.
func formatDigest(b []byte) digest.Digest {
	if n := rawDigestLen(b); n == 0 || n != len(b) {
		return ""
	}
	text := make([]byte, 7, 7+128)
	copy(text, "sha256:")
	if b[0] == algSHA512 {
		copy(text, "sha512:")
	}
	return digest.Digest(hex.AppendEncode(text, b[1:]))
}

// isValidName reports whether s is safe to use in a key. It only rules out ambiguous keys: package
// internal/oci has checked the grammar of names and tags before the entry was proposed.
func isValidName(s string, maxLen int) bool {
	if s == "" || len(s) > maxLen {
		return false
	}
	for i := range len(s) {
		if s[i] <= ' ' {
			return false
		}
	}
	return true
}

// repoPrefix returns the common prefix of all keys of a repository.
func repoPrefix(repo string) []byte {
	k := make([]byte, 0, len(repo)+2)
	k = append(k, keyRepo)
	k = append(k, repo...)
	return append(k, 0)
}

// repoKey returns a key, or a key prefix, of the given kind in a repository.
func repoKey(repo string, kind byte, rest ...string) []byte {
	n := len(repo) + 3
	for _, r := range rest {
		n += len(r)
	}
	k := make([]byte, 0, n)
	k = append(k, keyRepo)
	k = append(k, repo...)
	k = append(k, 0, kind)
	for _, r := range rest {
		k = append(k, r...)
	}
	return k
}

// repoDigestKey returns the repoKey for a digest in text form, and false if the digest is invalid.
func repoDigestKey(repo string, kind byte, d digest.Digest) ([]byte, bool) {
	k := make([]byte, 0, len(repo)+3+65)
	k = append(k, keyRepo)
	k = append(k, repo...)
	k = append(k, 0, kind)
	return appendRawDigest(k, string(d))
}

// linkIndexKey returns the index key which records that repo links blob d. With an empty repo, it is
// the prefix for all repositories.
func linkIndexKey(d rawDigest, repo string) []byte { return digestKey(d, kindLink, repo) }

// bodyBlobKey returns the index key which records that the body of manifest d in repo is stored as a
// blob. With an empty repo, it is the prefix for all repositories.
func bodyBlobKey(d rawDigest, repo string) []byte { return digestKey(d, kindBodyBlob, repo) }

// heldBlobKey returns the index key which records that a deleted manifest of repo needs blob d. It has the
// kind of a body's key, so the blob stays wanted without a link. With an empty manifest, it is that of a deletedBlob.
func heldBlobKey(d rawDigest, repo string, manifest rawDigest) []byte {
	return bodyBlobKey(d, repo+"\x00"+string(manifest))
}

// useKey returns the key of a manifest's useRecord. With an empty d, it is the prefix for all of repo.
func useKey(repo string, d rawDigest) []byte {
	return append([]byte{keyUse}, repo+"\x00"+string(d)...)
}

// deletedKey returns the key, or a key prefix, of a deleted manifest, tag or blob. It lies outside the keys of the
// repository, which exists only while it has one of those.
func deletedKey(repo string, kind byte, name string) []byte {
	key := repoKey(repo, kind, name)
	key[0] = keyDeleted
	return key
}

// The keys of stacks lie under keyUse, in place of a repository without a name. A new kind would make the command of
// level 8 reject each backup of an upgraded mesh.
func hasStacksKey() []byte   { return []byte{keyUse, 0, 'h'} }
func tagStackPrefix() []byte { return []byte{keyUse, 0, 's'} }

// The keys of the bucket lie under keyUse too. A rawDigest begins with a byte below all letters.
func bucketPrefix() []byte                 { return []byte{keyUse, 0, 'b'} }
func bucketMarkKey(d rawDigest) []byte     { return append(bucketPrefix(), d...) }
func bucketFaultKey(d rawDigest) []byte    { return append(bucketPrefix(), "f"+d...) }
func bucketSnapshotKey(name string) []byte { return append(bucketPrefix(), "n"+name...) }
func bucketResultKey() []byte              { return append(bucketPrefix(), 'r') }
func bucketSaveKey() []byte                { return append(bucketPrefix(), 's') }

// forgottenTagKey lies under keyUse too. With an empty tag, it is the prefix for all of repo.
func forgottenTagKey(repo, tag string) []byte {
	return append([]byte{keyUse, 0, 'f'}, repo+"\x00"+tag...)
}

// tagStackKey returns the key of a tagStack. With an empty tag, it is the prefix for all of repo. Like a deletedKey, it
// outlasts the repository.
func tagStackKey(repo, tag string) []byte { return append(tagStackPrefix(), repo+"\x00"+tag...) }

func stackPagePrefix(repo, tag string) []byte { return append(tagStackKey(repo, tag), 0) }

// stackPageKey returns the key of the stackPage that begins with first.
func stackPageKey(repo, tag string, first stackEntry) []byte {
	key := binary.BigEndian.AppendUint64(stackPagePrefix(repo, tag), ^uint64(first.at))
	return binary.BigEndian.AppendUint64(key, ^first.step)
}

func lostKey(d rawDigest) []byte { return digestKey(d, kindLost, "") }

func isLostKey(key []byte) bool {
	return len(key) > 2 && key[0] == keyDigest && key[len(key)-1] == kindLost && len(key) == rawDigestLen(key[1:])+2
}

// digestKey returns a key, or a key prefix, of the given kind in the index by digest.
func digestKey(d rawDigest, kind byte, repo string) []byte {
	k := make([]byte, 0, len(d)+len(repo)+2)
	k = append(k, keyDigest)
	k = append(k, d...)
	k = append(k, kind)
	return append(k, repo...)
}

// referenceKey returns the index key which records that a manifest in repo references d. With an
// empty manifest, it is the prefix for all manifests of repo.
func referenceKey(d rawDigest, repo string, manifest rawDigest) []byte {
	k := make([]byte, 0, len(d)+len(repo)+len(manifest)+3)
	k = append(k, keyDigest)
	k = append(k, d...)
	k = append(k, kindManifest)
	k = append(k, repo...)
	k = append(k, 0)
	return append(k, manifest...)
}

func memberKey(id string) []byte   { return append([]byte{keyMember}, id...) }
func receiptKey(id string) []byte  { return append([]byte{keyReceipt}, id...) }
func siteKey(key string) []byte    { return append([]byte{keySite}, key...) }
func cursorKey(key string) []byte  { return append([]byte{keyCursor}, key...) }
func settingKey(key string) []byte { return append([]byte{keySetting}, key...) }

// changeKey returns the key of a history record. The number is big-endian, so the newest record
// sorts last.
func changeKey(number uint64) []byte { return binary.BigEndian.AppendUint64([]byte{keyChange}, number) }

// prefixEnd returns the smallest key greater than all keys that start with prefix, or nil if there
// is none.
func prefixEnd(prefix []byte) []byte {
	end := append([]byte(nil), prefix...)
	for i := len(end) - 1; i >= 0; i-- {
		end[i]++
		if end[i] != 0 {
			return end[:i+1]
		}
	}
	return nil
}
