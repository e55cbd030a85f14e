// Package recode decompresses a layer reversibly. It splits the layer into its
// uncompressed stream and a little side information, from which it can recompress
// exactly the original bytes.
//
//	recipe.go               Recipe: the encoder and settings that produced a layer
//	recognise.go            lists the recipes that a layer's header allows
//	trial.go                tries recipes on a layer, until its matches have told them apart
//	split.go                splits a layer into uncompressed data and layout
//	recompress.go           rebuilds the layer from uncompressed data and layout
//	aligned_encoder.go      makes Go's encoder independent of the sizes of writes
//	uncompress.go           the uncompressed stream of any layer, from any encoder
//
//	expand_format.go        the control records of an expanded stream
//	expand_scan.go          finds embedded DEFLATE streams and their recipes, within limits
//	expand_headers.go       the zip, gzip and zlib headers of such streams, and the recipes they allow
//	expand_stream.go        inflates one embedded stream as far as it can be reproduced
//	expand_encoder.go       compresses an embedded stream again
//	expand_lookahead.go     buffers the input of one nesting level
//	survey.go               lists the embedded streams quickly, and expands only some of them
//	collapse.go             turns an expanded stream back into its input
//	pull_reader.go          reads what a function writes
//
//	zstd_split.go           splits a zstd layer into data and layout, and rebuilds it
//	zstd_reader.go          decompresses zstd frames
//	zstd_window.go          the window of a frame, in memory and on disk
//	zstd_block.go           parses a block into literals and sequences
//	zstd_block_writer.go    rebuilds a block from its data and its tables
//	zstd_entropy.go         the FSE and Huffman codes of RFC 8878
//
//	token_format.go         the segments of a token stream
//	token_encoder.go        undoes the Huffman coding of any gzip blob
//	token_decoder.go        applies it again
//
//	layout.go               the record format of a layout
//	gzip_header.go          reads the headers of gzip members
//	block_header.go         headers of dynamic blocks, coded against a prediction
//	huffman_builder.go      predicts the Huffman codes that an encoder chooses
//	adaptive_coder.go       the arithmetic coder for block headers
//
//	deflate.go              constants and tables of RFC 1951
//	huffman.go              canonical Huffman codes and their decoder
//	bit_writer.go           packs bits into bytes
//	deflate_parser.go       parses a DEFLATE stream into tokens and blocks
//	block_encoder.go        writes the bits of a block
//	block_writer.go         joins a tokenizer's tokens and a layout's blocks into a DEFLATE stream
//	tokenizer_klauspost.go  finds the klauspost family's tokens by running its encoder
//	tokenizer_zlib.go       finds the tokens of zlib, GNU gzip and pigz
//
// No other package depends on the differences between encoders. This package does I/O
// only through the readers and writers that it is given, and uses a few MiB of memory
// for a layer of any size. A zstd layer needs its window too.
//
// # Recipe and layout
//
// A DEFLATE stream is a sequence of LZ77 tokens: literal bytes, and matches that repeat
// earlier data. The tokens are grouped into blocks, each with its own Huffman codes. All
// versions of one encoder family find the same tokens, but may choose different blocks.
// So the receiver recomputes the tokens from the recipe, and is sent the block
// boundaries. The Huffman codes can mostly be predicted from the tokens, and only the
// differences are sent. The encoder of Go up to 1.26 is frozen, so it needs no blocks.
//
// A recipe is a short string, such as "go1.26/6". The layout is a second stream, about a
// thousandth of the layer's size, with the blocks, the gzip headers and any trailing
// bytes. Split writes the layout for a piece of data before that piece. So both can be
// streamed, by always sending the layout so far before the data.
//
// zstd is handled alike. All versions of klauspost's encoder find the same sequences, so
// the receiver runs its own version, and the layout has each block's entropy tables.
//
// # Token streams
//
// For any other gzip encoder, only the Huffman coding is undone, and the tokens themselves are
// the data. One encoder finds the same tokens again soon after a change, so the token streams of
// two versions resemble each other. Those of different encoders hardly do. The receiver needs no
// tokenizer, and archives within the layer stay closed.
//
// # Expanded streams
//
// A small change to a file in a zip archive changes all of its compressed bytes. With
// ExpandAll, the DEFLATE streams within a layer are inflated too: zip entries, gzip
// files and zlib streams. Each is opened only as far as a known encoder reproduces it,
// and otherwise stays as it is. Base and target are expanded by the same rules, so an
// unchanged archive matches its base whatever its encoder. Opening a stream means
// compressing it, so a caller can compare two layers with Survey first, and open only the
// streams that differ.
//
// The caller must verify the result against the layer's digest. RecogniseExpanded checks only
// a sample at the start of a layer. If the receiver's encoder finds other tokens later, the writer
// fails or produces different bytes.
package recode
