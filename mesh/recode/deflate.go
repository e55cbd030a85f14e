package recode

// This file has the constants and tables of DEFLATE (RFC 1951), shared by reading and writing.

// token is an LZ77 token: a literal byte, or a match with its length in the upper 16 bits and its
// distance in the lower 16.
type token uint32

func matchToken(length, distance int) token { return token(length<<16 | distance) }

func (t token) isLiteral() bool { return t < 1<<16 }
func (t token) length() int     { return int(t >> 16) }
func (t token) distance() int   { return int(t & 0xffff) }

// lengthSymbol returns the symbol of a match's length, minus 257.
func (t token) lengthSymbol() int { return int(lengthSymbol[t.length()-3]) }

// uncompressedSize returns the number of bytes that the token expands to.
func (t token) uncompressedSize() int { return max(1, int(t>>16)) }

const (
	windowSize       = 32 << 10 // maximum distance of a match
	maxMatch         = 258      // maximum length of a match
	maxStoredSize    = 0xffff   // maximum size of a stored block
	endOfBlock       = 256      // symbol that ends a block
	numLitLenSymbols = 286      // size of the literal/length alphabet
	numDistSymbols   = 30
)

// aliasOfMaxMatch is the length of a token for a match of maxMatch bytes that is not coded with the symbol for that
// length, but with the symbol before it and all extra bits set. RFC 1951 does not list that form, but decoders accept it.
const aliasOfMaxMatch = maxMatch + 1

// Block types (BTYPE), RFC 1951 section 3.2.3.
const (
	kindStored = iota
	kindFixed
	kindDynamic
)

var (
	lengthBase  = [29]uint16{3, 4, 5, 6, 7, 8, 9, 10, 11, 13, 15, 17, 19, 23, 27, 31, 35, 43, 51, 59, 67, 83, 99, 115, 131, 163, 195, 227, 258}
	lengthExtra = [29]uint8{0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 1, 1, 2, 2, 2, 2, 3, 3, 3, 3, 4, 4, 4, 4, 5, 5, 5, 5, 0}

	distanceBase  = [numDistSymbols]uint16{1, 2, 3, 4, 5, 7, 9, 13, 17, 25, 33, 49, 65, 97, 129, 193, 257, 385, 513, 769, 1025, 1537, 2049, 3073, 4097, 6145, 8193, 12289, 16385, 24577}
	distanceExtra = [numDistSymbols]uint8{0, 0, 0, 0, 1, 1, 2, 2, 3, 3, 4, 4, 5, 5, 6, 6, 7, 7, 8, 8, 9, 9, 10, 10, 11, 11, 12, 12, 13, 13}

	// codeLengthOrder is the order in which a header stores the lengths of the code length code.
	codeLengthOrder = [19]uint8{16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15}

	// lengthSymbol maps a match length minus 3 to its symbol minus 257.
	lengthSymbol = func() (of [aliasOfMaxMatch - 2]uint8) {
		for s, from := range lengthBase {
			for n := int(from) - 3; n < len(of); n++ {
				of[n] = uint8(s)
			}
		}
		of[aliasOfMaxMatch-3] = of[maxMatch-3] - 1
		return of
	}()

	// distanceSymbol maps a distance to its symbol. The first half covers distances 1 to 256, and
	// the second half larger ones in steps of 128.
	distanceSymbol = func() (of [512]uint8) {
		for s, from := range distanceBase {
			for d := int(from) - 1; d < 256; d++ {
				of[d] = uint8(s)
			}
			for d := (int(from) - 1 + 127) >> 7; d < 256; d++ {
				of[256+d] = uint8(s)
			}
		}
		return of
	}()

	fixedLengths = func() (of [288 + numDistSymbols]uint8) {
		for s := range of {
			switch {
			case s >= 288:
				of[s] = 5
			case s < 144 || s >= 280:
				of[s] = 8
			case s < 256:
				of[s] = 9
			default:
				of[s] = 7
			}
		}
		return of
	}()
)

func symbolForDistance(distance int) int {
	if distance <= 256 {
		return int(distanceSymbol[distance-1])
	}
	return int(distanceSymbol[256+(distance-1)>>7])
}
