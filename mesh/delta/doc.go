// Package delta computes and applies binary deltas in the style of bsdiff. A delta turns
// a base, which the receiver has, into a target. Both are uncompressed layers: a new
// version of an image is mostly the old one, with parts moved, changed and added.
//
//	index.go         Index: a hash index of the base
//	near_index.go    a finer index around the current match
//	match.go         finds approximate matches between target and base
//	frame.go         the format and limits of a frame
//	column_coder.go  the order in which a frame's columns are entropy-coded
//	model.go         the context-mixing model that predicts each byte
//	patch_frame.go   Codec, and the frames of the codec Patches
//	patch_model.go   predicts from the base where a copy changes, and how
//	shift_table.go   remembers how far addresses have moved
//	flag_model.go    the context-mixing model for that model's decisions
//	writer.go        encodes a target as a delta
//	reader.go        applies a delta to a base
//	sample.go        finds the content of a whole target in possible bases
//	sample_state.go  samples and probes in a form that can be stored
//	select.go        chooses the bases, and the parts of them, that a delta uses
//
// The package does I/O only through the readers and writers that it is given, and starts
// no goroutines.
//
// # Format
//
// A delta is a sequence of frames and an end marker. Each frame produces FrameSize bytes
// of the target; the last may produce fewer. A frame is a list of copies from the base,
// each followed by literal bytes. A copy may be approximate: the frame stores the
// bytewise difference, which is nearly always zero. So a program whose addresses have
// shifted still matches its old version.
//
// The literals are compressed with zstd. The other columns are numbers, which zstd
// compresses poorly: addresses that moved by the same distance, for example, give
// different byte differences wherever a carry occurs. A context-mixing model with an
// arithmetic coder makes these columns a quarter smaller.
//
// The codec Patches replaces the bytewise differences. It reads the base as 32-bit words
// that may be pointers, and predicts their new values from how their targets have moved.
// It knows no file format, so it also serves tables of offsets and the times in archives.
// QuickPatches is a variant of it for large targets.
//
// A delta comes from another machine, so it is untrusted. The reader validates every
// value before it uses it, and never holds more than one frame.
package delta
