//! Compares the layouts with those of the header.

use std::fmt::Write;
use std::mem::offset_of;
use std::process::Command;

use super::*;

#[test]
#[ignore = "needs libibverbs-dev: `make rdma`"]
fn layouts_and_values_are_those_of_the_header() {
    let mut equal = Vec::new();
    macro_rules! offsets {
        ($ours:ty, $theirs:literal: $($field:ident $(in $path:literal)?),+) => {$(
            let theirs = format!("offsetof(struct {}, {})", $theirs, concat!($($path,)? stringify!($field)));
            equal.push((theirs, offset_of!($ours, $field)));
        )+};
    }
    offsets!(Context, "ibv_context": poll_cq in "ops.", req_notify_cq in "ops.", post_send in "ops.");
    offsets!(PortAttributes, "ibv_port_attr": state, active_mtu, lid, link_layer);
    offsets!(Mr, "ibv_mr": lkey, rkey);
    offsets!(Channel, "ibv_comp_channel": fd);
    offsets!(Qp, "ibv_qp": qp_num);
    offsets!(QpInit, "ibv_qp_init_attr": send_cq, recv_cq, cap, qp_type, sq_sig_all);
    offsets!(AddressVector, "ibv_ah_attr": dgid in "grh.", sgid_index in "grh.", hop_limit in "grh.");
    offsets!(AddressVector, "ibv_ah_attr": traffic_class in "grh.", dlid, is_global, port_num);
    offsets!(QpAttributes, "ibv_qp_attr": path_mtu, rq_psn, sq_psn, dest_qp_num, qp_access_flags, ah_attr, max_rd_atomic);
    offsets!(QpAttributes, "ibv_qp_attr": max_dest_rd_atomic, min_rnr_timer, port_num, timeout, retry_cnt, rnr_retry);
    offsets!(Segment, "ibv_sge": addr, length, lkey);
    offsets!(SendRequest, "ibv_send_wr": sg_list, num_sge, opcode, remote_addr in "wr.rdma.", rkey in "wr.rdma.");
    offsets!(Completion, "ibv_wc": status);
    let sizes = [
        ("ibv_qp_init_attr", size_of::<QpInit>()),
        ("ibv_qp_attr", size_of::<QpAttributes>()),
        ("ibv_send_wr", size_of::<SendRequest>()),
        ("ibv_wc", size_of::<Completion>()),
    ];
    equal.extend(sizes.map(|(name, size)| (format!("sizeof(struct {name})"), size)));
    equal.push((format!("sizeof(struct ibv_port_attr) <= {}", size_of::<PortAttributes>()), 1));
    equal.extend(values::ALL.iter().map(|(name, value)| (format!("IBV_{name}"), *value as usize)));
    let mut program = "#include <stddef.h>\n#include <infiniband/verbs.h>\n".to_owned();
    for (theirs, ours) in equal {
        writeln!(program, "_Static_assert(({theirs}) == {ours}, \"\");").unwrap();
    }
    let file = tempfile::Builder::new().suffix(".c").tempfile().unwrap();
    std::fs::write(&file, program).unwrap();
    let compiled = Command::new("cc").arg("-fsyntax-only").arg(file.path()).output().unwrap();
    assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
}
