//go:build linux

package changes

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"
)

// The eBPF program records which parts of a block device are written. Its map has one value: a header, a byte for each
// chunk of the device, and a byte for each region, which is regionChunks chunks. A request marks its chunks, or its
// regions if it is too large for the bounded loop. The program also counts sectors in header.Seen. Tracker.Audit
// compares that count with the kernel's own, to detect writes that were not marked.

// tracepoint fires before a request reaches its driver. The kernel skips programs on block_rq_complete,
// which runs in soft interrupts.
const tracepoint = "block_rq_issue"

// Registers that keep their meaning throughout the program.
const (
	sectors = asm.R6 // length of the request
	first   = asm.R7 // its first sector, chunk or region
	last    = asm.R8 // its last one
	value   = asm.R9 // address of the map's value
)

// attach starts the program that marks the writes to a block device in the only value of marks.
func attach(device uint64, marks *ebpf.Map, l layout) (link.Link, error) {
	fields, err := loadFields()
	if err != nil {
		return nil, err
	}

	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Name:         "volume_changes",
		Type:         ebpf.Tracing,
		AttachType:   ebpf.AttachTraceRawTp,
		AttachTo:     tracepoint,
		License:      "GPL", // the kernel shows its structures to no other programs
		Instructions: slices.Concat(selectWrites(fields, device), markRequest(marks, l)),
	})
	if err != nil {
		return nil, fmt.Errorf("load the eBPF program: %w", err)
	}

	defer program.Close()

	return link.AttachTracing(link.TracingOptions{Program: program})
}

// selectWrites exits unless the request changes the device. It sets the registers first and sectors.
func selectWrites(f fields, device uint64) asm.Instructions {
	const request, disk, scratch = asm.R2, asm.R3, asm.R4

	return asm.Instructions{
		asm.LoadMem(request, asm.R1, 0, asm.DWord),
		asm.LoadMem(disk, request, f.queue, asm.DWord),
		asm.LoadMem(disk, disk, f.disk, asm.DWord),

		asm.LoadMem(scratch, disk, f.major, asm.Word),
		asm.JNE.Imm(scratch, int32(unix.Major(device)), "exit"),
		asm.LoadMem(scratch, disk, f.minor, asm.Word),
		asm.JNE.Imm(scratch, int32(unix.Minor(device)), "exit"),

		asm.LoadMem(scratch, request, f.flags, asm.Word),
		asm.And.Imm(scratch, 1), // the operations that change data have odd numbers
		asm.JEq.Imm(scratch, 0, "exit"),

		asm.LoadMem(first, request, f.sector, asm.DWord),
		asm.LoadMem(sectors, request, f.length, asm.Word),
		asm.RSh.Imm(sectors, 9),
		asm.JEq.Imm(sectors, 0, "exit"),
	}
}

// markRequest counts the sectors of the request, and then marks its chunks or regions.
func markRequest(marks *ebpf.Map, l layout) asm.Instructions {
	return slices.Concat(
		asm.Instructions{
			asm.LoadMapValue(value, marks.FD(), 0),
			asm.Mov.Reg(asm.R1, sectors),
			addToSeen(asm.R1),

			asm.Mov.Reg(last, first),
			asm.Add.Reg(last, sectors),
			asm.Sub.Imm(last, 1),
			asm.Div.Imm(first, chunkSectors),
			asm.Div.Imm(last, chunkSectors),
			asm.JGT.Imm(sectors, maxMarks*chunkSectors, "large"),
		},
		markRange("chunks", headerSize, l.chunks),
		asm.Instructions{
			asm.Div.Imm(first, regionChunks).WithSymbol("large"),
			asm.Div.Imm(last, regionChunks),
		},
		markRange("regions", headerSize+l.chunks, l.regions),
		asm.Instructions{
			asm.LoadImm(asm.R1, 1<<40, asm.DWord).WithSymbol("unmarked"), // makes the audit fail
			addToSeen(asm.R1),
			asm.Mov.Imm(asm.R0, 0).WithSymbol("exit"),
			asm.Return(),
		},
	)
}

// addToSeen adds a register to header.Seen. Only an addition that fetches the previous value is a memory
// barrier, and Settle relies on the count being visible before the marks.
func addToSeen(amount asm.Register) asm.Instruction {
	add := asm.StoreXAdd(value, amount, asm.DWord)
	add.Constant = unix.BPF_ADD | unix.BPF_FETCH

	return add
}

// markRange sets the bytes from first to last, of the length bytes at offset in the value, and exits.
func markRange(label string, offset, length int) asm.Instructions {
	const address, count = asm.R1, asm.R2

	return asm.Instructions{
		asm.Mov.Imm(count, 0),

		asm.JGE.Imm(first, int32(length), "unmarked").WithSymbol(label),
		asm.Mov.Reg(address, value),
		asm.Add.Imm(address, int32(offset)),
		asm.Add.Reg(address, first),
		asm.StoreImm(address, 0, 1, asm.Byte),
		asm.JGE.Reg(first, last, "exit"),

		asm.Add.Imm(first, 1),
		asm.Add.Imm(count, 1),
		asm.JLE.Imm(count, maxMarks, label), // a request that is not aligned needs one more
		asm.Ja.Label("unmarked"),
	}
}

// fields has offsets in the kernel's structures, in bytes.
type fields struct {
	queue, flags, sector, length int16 // in request
	disk                         int16 // in request_queue
	major, minor                 int16 // in gendisk
}

// loadFields reads the offsets from the kernel's description of its types.
var loadFields = sync.OnceValues(func() (fields, error) {
	kernel, err := btf.LoadKernelSpec()
	if err != nil {
		return fields{}, fmt.Errorf("read the kernel's BTF: %w", err)
	}

	var missing []error

	find := func(structure, field string) int16 {
		types, _ := kernel.AnyTypesByName(structure) // without types, the field is missing
		for _, t := range types {
			if offset, ok := findMember(t, field); ok {
				return offset
			}
		}

		missing = append(missing, fmt.Errorf("the kernel has no %s.%s", structure, field))

		return 0
	}

	found := fields{
		queue:  find("request", "q"),
		flags:  find("request", "cmd_flags"),
		sector: find("request", "__sector"),
		length: find("request", "__data_len"),
		disk:   find("request_queue", "disk"),
		major:  find("gendisk", "major"),
		minor:  find("gendisk", "first_minor"),
	}

	return found, errors.Join(missing...)
})

func findMember(t btf.Type, name string) (offset int16, ok bool) {
	if structure, isStruct := t.(*btf.Struct); isStruct {
		for _, member := range structure.Members {
			if member.Name == name {
				return int16(member.Offset.Bytes()), true
			}
		}
	}

	return 0, false
}
