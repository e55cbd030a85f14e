// Package recode decompresses a layer reversibly. It splits the layer into its
// uncompressed stream and a little side information, from which it can recompress
// exactly the original bytes.
//
//	recipe.go               Recipe: the encoder and settings that produced a layer
//	recognise.go            finds a layer's recipe from its first MiB
//	split.go                splits a layer into uncompressed data and layout
//	recompress.go           rebuilds the layer from uncompressed data and layout
//	uncompress.go           the uncompressed stream of any layer, from any encoder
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
//	block_writer.go         writes tokens and blocks as a DEFLATE stream
//	tokenizer_klauspost.go  finds the klauspost family's tokens by running its encoder
//	tokenizer_zlib.go       finds the tokens of zlib, GNU gzip and pigz
//
// No other package depends on the differences between encoders. This package does I/O
// only through the readers and writers that it is given, and uses a few MiB of memory
// for a layer of any size.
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
// The caller must verify the result against the layer's digest. Recognise checks only
// the start of a layer. If the receiver's encoder finds other tokens later, the writer
// fails or produces different bytes.
package recode
