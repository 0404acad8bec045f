package main

import (
	"fmt"
	"math"
	"path/filepath"
	"time"

	"github.com/anishathalye/porcupine"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Each key is a register of a value and its mod revision. No value is written twice.

type callKind int

const (
	callGet callKind = iota
	callPut
	callSwap
)

// register is a key's state; the zero value is a key that does not exist.
type register struct {
	value    string
	revision int64
}

// request is a call on one key. A swap writes only if the mod revision is `expected`.
type request struct {
	kind       callKind
	key, value string
	expected   int64
}

// outcome is the key's state after a call. `isUnknown` marks a write that got no response.
type outcome struct {
	register
	wrote, isUnknown bool
}

var registerModel = porcupine.Model{
	Init: func() any { return register{} },
	Step: func(state, input, output any) (bool, any) {
		before, call, after := state.(register), input.(request), output.(outcome)
		writes := call.kind == callPut || call.kind == callSwap && call.expected == before.revision
		if !writes {
			return !after.wrote && after.register == before, before
		}
		return after.wrote && after.revision > before.revision, after.register
	},
	DescribeOperation: func(input, output any) string { return fmt.Sprintf("%+v: %+v", input, output) },
}

// resolveUnknown settles the writes without a response by the store's final history. One that is
// in it took effect at some time after its call; the others never did. This keeps the search small.
func resolveUnknown(calls []porcupine.Operation, history []*clientv3.Event) (resolved []porcupine.Operation) {
	revisions, asked := map[string]int64{}, map[string]bool{}
	for _, call := range calls {
		after := call.Output.(outcome)
		asked[call.Input.(request).value] = after.wrote || after.isUnknown
	}
	for _, event := range history {
		value := string(event.Kv.Value)
		demand(revisions[value] == 0, "the write of %q was applied twice", value)
		demand(asked[value] || string(event.Kv.Key) == lastKey, "no call wrote %v", event.Kv)
		revisions[value] = event.Kv.ModRevision
	}
	for _, call := range calls {
		if call.Output.(outcome).isUnknown {
			value := call.Input.(request).value
			if revisions[value] == 0 {
				continue
			}
			call.Output = outcome{register: register{value, revisions[value]}, wrote: true}
			call.Return = math.MaxInt64
		}
		resolved = append(resolved, call)
	}
	return resolved
}

// demandLinearizable checks each key's calls, and draws a violation into the directory.
func demandLinearizable(calls []porcupine.Operation, directory string) {
	byKey := map[string][]porcupine.Operation{}
	for _, call := range calls {
		key := call.Input.(request).key
		byKey[key] = append(byKey[key], call)
	}
	for key, calls := range byKey {
		result := porcupine.CheckOperationsTimeout(registerModel, calls, patience)
		if result == porcupine.Illegal {
			page := filepath.Join(directory, "violation.html")
			_, info := porcupine.CheckOperationsVerbose(registerModel, calls, patience)
			must(porcupine.VisualizePath(registerModel, info, page))
			panic(fmt.Sprintf("the calls on %s are not linearizable: %s", key, page))
		}
		demand(result == porcupine.Ok, "porcupine did not decide the %d calls on %s", len(calls), key)
	}
}

// demandStaleReadIsFound proves that the check can fail: it adds a late read of an overwritten value.
func demandStaleReadIsFound(calls []porcupine.Operation) {
	var writes []porcupine.Operation
	for _, call := range calls {
		isSameKey := len(writes) == 0 || writes[0].Input.(request).key == call.Input.(request).key
		if isSameKey && call.Output.(outcome).wrote && call.Input.(request).kind == callPut &&
			call.Return != math.MaxInt64 && (len(writes) == 0 || call.Call > writes[0].Return) {
			writes = append(writes, call)
		}
		if len(writes) == 2 {
			break
		}
	}
	demand(len(writes) == 2, "no key was overwritten")
	stale := porcupine.Operation{
		Input: request{kind: callGet}, Output: outcome{register: writes[0].Output.(outcome).register},
		Call: writes[1].Return + 1, Return: writes[1].Return + int64(time.Millisecond),
	}
	demand(!porcupine.CheckOperations(registerModel, append(writes, stale)), "the model accepts a stale read")
}
