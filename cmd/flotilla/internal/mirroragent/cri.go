package mirroragent

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"

	"google.golang.org/protobuf/encoding/protowire"
)

// maxCRIResponseSize is the kubelet's limit too.
const maxCRIResponseSize = 16 << 20

// grpcHeaderSize is the length of the compression flag and the size that precede a gRPC message.
const grpcHeaderSize = 5

// criSocket is the path of a runtime's socket. Its methods speak gRPC without the libraries for that, which would
// add megabytes to the program. The field numbers are those of runtime.v1 in k8s.io/cri-api.
type criSocket string

// criError is an error that the runtime has sent, as opposed to a failure to reach it.
type criError string

func (e criError) Error() string { return string(e) }

// fetchVersion returns the runtime's name and version, such as containerd and v2.1.4.
func (s criSocket) fetchVersion(ctx context.Context) (name, version string, err error) {
	response, err := s.call(ctx, "RuntimeService/Version", nil)
	return response.text(2), response.text(3), err
}

// fetchConfig returns the JSON in which containerd describes its running configuration.
func (s criSocket) fetchConfig(ctx context.Context) (string, error) {
	verbose := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), 1)
	response, err := s.call(ctx, "RuntimeService/Status", verbose)
	for _, entry := range response.fields(2) {
		if entry.text(1) == "config" {
			return entry.text(2), nil
		}
	}
	return "", err
}

// listPinnedImages returns a name for each image that the runtime protects from the kubelet's garbage collection.
func (s criSocket) listPinnedImages(ctx context.Context) (names []string, err error) {
	response, err := s.call(ctx, "ImageService/ListImages", nil)
	for _, image := range response.fields(1) {
		if name := cmp.Or(image.text(2), image.text(3)); name != "" && len(image.fields(8)) > 0 { // false is not encoded
			names = append(names, name)
		}
	}
	return names, err
}

func (s criSocket) pullImage(ctx context.Context, name string) error {
	_, err := s.call(ctx, "ImageService/PullImage", encodeField(1, encodeField(1, []byte(name))))
	return err
}

// call makes one unary call on a connection of its own.
func (s criSocket) call(ctx context.Context, method string, request protoMessage) (protoMessage, error) {
	frame := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(request))), request...)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://localhost/runtime.v1."+method, bytes.NewReader(frame))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/grpc")
	req.Header.Set("Te", "trailers")
	transport := &http.Transport{
		Protocols: new(http.Protocols), DisableKeepAlives: true, DisableCompression: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", string(s))
		},
	}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxCRIResponseSize))
	if err != nil {
		return nil, err
	}
	// A response without a message has its trailers in the header.
	trailer := func(name string) string { return cmp.Or(resp.Trailer.Get(name), resp.Header.Get(name)) }
	switch status := trailer("Grpc-Status"); {
	case status == "" || (status == "0" && len(body) < grpcHeaderSize):
		return nil, errors.New("the response is not gRPC, or too large")
	case status != "0":
		message, _ := url.PathUnescape(trailer("Grpc-Message"))
		return nil, criError(cmp.Or(message, fmt.Sprintf("gRPC status %.8q", status)))
	}
	return body[grpcHeaderSize:], nil
}

// protoMessage is an encoded protocol buffer, or the value of one of its fields.
type protoMessage []byte

func encodeField(number protowire.Number, value []byte) protoMessage {
	return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), value)
}

// fields returns the values of a field, up to the first malformed one.
func (m protoMessage) fields(number protowire.Number) (values []protoMessage) {
	for len(m) > 0 {
		found, kind, size := protowire.ConsumeField(m)
		if size < 0 {
			break
		}
		if found == number {
			_, _, tagSize := protowire.ConsumeTag(m)
			value := m[tagSize:size]
			if kind == protowire.BytesType {
				value, _ = protowire.ConsumeBytes(value)
			}
			values = append(values, value)
		}
		m = m[size:]
	}
	return values
}

// text returns the first value of a string field, or "".
func (m protoMessage) text(number protowire.Number) string {
	if values := m.fields(number); len(values) > 0 {
		return string(values[0])
	}
	return ""
}
