package recode

// A token stream is a gzip blob without its Huffman coding. It is a sequence of segments, each with some tokens of
// one block, or with bytes outside any block:
//
//	size      uvarint: the bytes of the fields below
//	flags     one byte: the segment's kind, and the segment flags
//	padding   one byte, only with segmentHasPadding; see blockInfo.padding
//	header    only at the start of a dynamic block: a uvarint size, and the result of headerCoder.encode
//	body      the bytes of a stored or raw segment, and else sequences
//
// A sequence is a run of literals and then a match. Its first byte has the number of literals in the upper three
// bits, and the length of the match in the lower five. Then follow the rest of that number as a uvarint if it is
// longLiteralRun or more, the literals, the rest of the length in one byte if it is longMatch or more, and the
// distance in two bytes. The last sequence may lack the match.
//
// No segment depends on an earlier block, so equal blocks have equal segments. Most encoders end a block after a
// fixed number of tokens, so one change moves all later boundaries and changes all later headers. That is why a header
// is stored as its difference from a prediction, which mostly takes no bytes.
//
// Sender and receiver each make the token stream of the base, and must get the same bytes. So every constant and
// rule in the token_ files is part of the delta format.
const (
	kindRaw = kindDynamic + 1 // the kind of a segment with gzip headers, trailers, or bytes that are not gzip

	segmentKindMask     = 3
	segmentIsFinal      = 1 << 2 // the block is the last of its gzip member
	segmentIsUnended    = 1 << 3 // the block continues in the next segment
	segmentHasPadding   = 1 << 4
	segmentIsUnlikeZlib = 1 << 5 // the header is predicted for Klauspost, and not for Zlib

	matchBits      = 5
	longLiteralRun = 1<<(8-matchBits) - 1
	matchBias      = 2 // subtracted from a length; 0 then means that there is no match
	longMatch      = 1<<matchBits - 1 + matchBias

	// maxSegmentTokens exceeds maxStoredSize, so a stored block is always one segment.
	maxSegmentTokens = 1 << 16
	// maxSegmentSize allows for the longest form of each token, and for any header.
	maxSegmentSize = 4*maxSegmentTokens + 16<<10
	// maxTokenHeaderSize limits a gzip header: the longest extra field, and as much for each of name and comment.
	maxTokenHeaderSize = 192 << 10
)

// predictHeader prepares h for the header of a block that starts with tokens, in a segment with the given flags.
func (h *headerCoder) predictHeader(flags byte, tokens []token) {
	family := Zlib
	if flags&segmentIsUnlikeZlib != 0 {
		family = Klauspost
	}
	h.resetForEmbedded(Recipe{Family: family})
	h.startBlock()
	h.countTokens(tokens)
}
