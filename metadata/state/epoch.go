package state

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
)

// Epoch identifies a generation of a mesh; each disaster recovery starts a new one. The first epoch
// is 1. The upper 32 bits count recoveries. The lower 32 bits are random, because operators may
// recover two nodes that cannot reach each other: their metadata then differs permanently, although
// the counts are equal.
type Epoch uint64

// Next returns a new random epoch for a recovery from e.
func (e Epoch) Next() Epoch {
	var b [4]byte
	rand.Read(b[:]) // never fails
	return (e>>32+1)<<32 | Epoch(binary.BigEndian.Uint32(b[:]))
}

// Recoveries returns the number of recoveries that led to e.
func (e Epoch) Recoveries() uint32 { return uint32(e >> 32) }

// String returns the ordinal of e, followed after a recovery by its random part: "1", "2-9f3a01c7".
func (e Epoch) String() string {
	if e.Recoveries() == 0 {
		return fmt.Sprint(uint64(e))
	}
	return fmt.Sprintf("%d-%08x", e.Recoveries()+1, uint32(e))
}
