// The overlay adds this file to package internal/runtime/maps.

package maps

import (
	"internal/abi"
	"unsafe"
)

// simHash hashes a map key. A pointer or a channel, also inside an interface, is hashed by its order of first use,
// because addresses differ between processes. Pointers inside a struct key are not handled.
func simHash(t *abi.MapType, key unsafe.Pointer, seed uintptr) uintptr {
	kind, value := t.Key.Kind(), key
	if kind == abi.Interface && *(*uintptr)(key) != 0 {
		dynamic := *(**abi.Type)(key)
		if t.Key.NumMethod() > 0 {
			dynamic = (*(**abi.ITab)(key)).Type
		}
		kind, value = dynamic.Kind(), unsafe.Add(key, unsafe.Sizeof(key))
	}
	if kind != abi.Pointer && kind != abi.Chan {
		return t.Hasher(key, seed)
	}
	number := simNumber(*(*uintptr)(value))
	return uintptr(uint64(number^seed) * 0x9e3779b97f4a7c15)
}

// simNumbers is a hash table with linear probing. The garbage collector is off, so no address is used twice.
var (
	simNumbers [1 << 20]struct{ address, number uintptr }
	simCount   uintptr
)

// simNumber numbers addresses from 1, in the order in which it first sees them.
func simNumber(address uintptr) uintptr {
	const size = uintptr(len(simNumbers))
	for i := address >> 4; ; i++ {
		entry := &simNumbers[i%size]
		if entry.number == 0 {
			simCount++
			if simCount == size {
				fatal("too many pointers as map keys")
			}
			entry.address, entry.number = address, simCount
		}
		if entry.address == address {
			return entry.number
		}
	}
}
