//! MLS messages that are small on the wire and large in memory.

use bytes::Bytes;
use tls_codec::{Serialize, VLBytes};

pub fn vector(content: &[u8]) -> Vec<u8> {
    VLBytes::new(content.to_vec()).tls_serialize_detached().unwrap()
}

/// The shortest leaf, with these extensions.
fn leaf(extensions: &[u8]) -> Vec<u8> {
    [&[0, 0, 0, 1, 1, b'm', 0, 0, 0, 0, 0, 2][..], &vector(extensions), &[0]].concat()
}

fn leaf_node(extensions: &[u8]) -> Vec<u8> {
    [vec![1, 1], leaf(extensions)].concat()
}

fn extensions(count: u16) -> Vec<u8> {
    (0..count).flat_map(|number| [(number >> 8) as u8 | 0x80, number as u8, 0]).collect()
}

fn extension(kind: u8, content: &[u8]) -> Vec<u8> {
    [vec![0, kind], vector(&vector(content))].concat()
}

fn group_info(context_extensions: &[u8], nodes: &[u8]) -> Bytes {
    let context = [&[0, 1, 0, 1, 1, b'g'][..], &[0; 10], &vector(context_extensions)].concat();
    [&[0, 1, 0, 4][..], &context, &vector(&extension(2, nodes)), &[0; 6]].concat().into()
}

/// Two leaves with blank nodes between them.
pub fn sparse_tree(nodes: usize) -> Bytes {
    group_info(&[], &[leaf_node(&[]), vec![0; nodes - 2], leaf_node(&[])].concat())
}

fn commit(proposals: &[u8], path: &[u8]) -> Bytes {
    let framing = [&[0, 1, 0, 1, 1, b'g'][..], &[0; 8], &[1, 0, 0, 0, 0, 0, 3]].concat();
    [&framing, &vector(proposals), path, &[0; 3]].concat().into()
}

pub fn removals(count: usize) -> Bytes {
    commit(&[1, 0, 3, 0, 0, 0, 1].repeat(count), &[0])
}

fn parent(unmerged_leaves: &[u8]) -> Vec<u8> {
    [vec![1, 2, 0, 0], vector(unmerged_leaves)].concat()
}

/// Messages of 100 to 600 kB that exceed a limit, by name.
pub fn all() -> Vec<(&'static str, Bytes)> {
    let path = |nodes: &[u8]| [vec![1], leaf(&[]), vector(nodes)].concat();
    vec![
        ("blank nodes", sparse_tree((1 << 19) - 1)),
        ("empty leaves", group_info(&[], &[leaf_node(&[]), vec![0]].concat().repeat(30_000))),
        ("empty parents", group_info(&[], &[vec![0], parent(&[])].concat().repeat(80_000))),
        (
            "unmerged leaves",
            group_info(&[], &[leaf_node(&[]), parent(&[0; 400_000]), leaf_node(&[])].concat()),
        ),
        ("extensions of a group", group_info(&extensions(32_000), &leaf_node(&[]))),
        ("removals", removals(70_000)),
        ("references", commit(&[2, 0].repeat(250_000), &[0])),
        ("path nodes", commit(&[], &path(&[0; 500_000]))),
        ("ciphertexts", commit(&[], &path(&[vec![0], vector(&[0; 500_000])].concat()))),
        ("secrets of a Welcome", [&[0, 1, 0, 3, 0, 1][..], &vector(&[0; 510_000]), &[0]].concat().into()),
    ]
}

/// Invalid GroupInfos that no limit rejects, by name.
pub fn within_limits() -> Vec<(&'static str, Bytes)> {
    vec![
        ("a sparse tree", sparse_tree(2 * 8192 - 1)),
        ("extensions of leaves", group_info(&[], &vec![leaf_node(&extensions(256)); 600].join(&0))),
        ("external senders", group_info(&extension(5, &[0, 0, 1, 0].repeat(100_000)), &leaf_node(&[]))),
    ]
}
