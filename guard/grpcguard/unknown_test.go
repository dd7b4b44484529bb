package grpcguard

import (
	"testing"

	"google.golang.org/protobuf/types/known/structpb"
)

func TestUnknownFieldInAMap(t *testing.T) {
	m := &structpb.Struct{Fields: map[string]*structpb.Value{"a": {}, "b": {}, "c": {}}}
	if hasUnknown(m) {
		t.Error("known fields are refused")
	}
	m.Fields["b"].ProtoReflect().SetUnknown([]byte{15 << 3, 1})
	if !hasUnknown(m) {
		t.Error("an unknown field passes")
	}
}
