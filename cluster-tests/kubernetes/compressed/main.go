// Prints values that the API server's own code has compressed and encrypted, for the tests of `kubectl past`:
//
//	go run ./compressed > ../../tests/data/kubernetes/compressed.txt
//
// Each line has the name of an object, its encryption provider, and the stored value in base64.
package main

import (
	"context"
	"crypto/aes"
	"encoding/base64"
	"fmt"
	"strings"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/storage/value"
	"k8s.io/apiserver/pkg/storage/value/compression"
	aestransformer "k8s.io/apiserver/pkg/storage/value/encrypt/aes"
	"k8s.io/apiserver/pkg/storage/value/encrypt/identity"
	"k8s.io/apiserver/pkg/storage/value/encrypt/secretbox"
)

const (
	etcdKey = "/registry/configmaps/shop/a"
	// The API server doesn't compress larger values.
	largest = 1472 * 1024
)

func must[T any](result T, err error) T {
	if err != nil {
		panic(err)
	}
	return result
}

// field encodes a protobuf field of 16,383 bytes or less.
func field(number byte, content string) string {
	length := []byte{byte(len(content))}
	if len(content) > 127 {
		length = []byte{byte(len(content)) | 128, byte(len(content) >> 7)}
	}
	return string([]byte{number<<3 | 2}) + string(length) + content
}

// encryption uses a key named "a" that is all zeros.
func encryption(provider string) value.Transformer {
	var secret [32]byte
	block := must(aes.NewCipher(secret[:]))
	cipher, found := map[string]value.Transformer{
		"aescbc":    aestransformer.NewCBCTransformer(block),
		"aesgcm":    must(aestransformer.NewGCMTransformer(block)),
		"secretbox": secretbox.NewSecretboxTransformer(secret),
	}[provider]
	if !found {
		return identity.NewEncryptCheckTransformer()
	}
	prefix := []byte("k8s:enc:" + provider + ":v1:a:")
	return value.NewPrefixTransformers(nil, value.PrefixTransformer{Prefix: prefix, Transformer: cipher})
}

func store(name, provider, object string) {
	rule := compression.Rule{Algorithm: compression.AlgorithmDeflate}
	transformer := compression.WithCompression(encryption(provider), rule, schema.GroupResource{Resource: "configmaps"})
	stored := must(transformer.TransformToStorage(context.Background(), []byte(object), value.DefaultContext(etcdKey)))
	fmt.Println(name, provider, base64.StdEncoding.EncodeToString(stored))
}

func main() {
	text, short := strings.Repeat("abc", 500), `{"kind":"Secret"}`
	kind, data := field(1, "v1")+field(2, "ConfigMap"), field(2, field(1, "text")+field(2, text))
	for _, provider := range []string{"identity", "aescbc", "aesgcm", "secretbox"} {
		store("protobuf", provider, "k8s\x00"+field(1, kind)+field(2, data))
		store("json", provider, `{"apiVersion":"v1","kind":"ConfigMap","data":{"text":"`+text+`"}}`)
		store("cbor", provider, "\xd9\xd9\xf7\xa1\x44text\x59\x05\xdc"+text)
		// DEFLATE can't shrink this one, so its frame holds it unchanged.
		store("short", provider, short)
	}
	store("largest", "identity", short+strings.Repeat(" ", largest-len(short)))
}
