//! The second step of a commit: merges nodes that deletes left small with a neighbour.

use super::draft::{BucketIndex, Child, Content, Draft, Item, NodeIndex, ROOT};
use super::spill::LARGE_NODE_PAGES;
use crate::Error;
use crate::page::{Damage, Kind};

/// The result of rebalancing a child.
enum Outcome {
    /// The child stays. Continue with the next one.
    Stays,
    /// The child was empty and has been removed. The next one now has its index.
    IsGone,
    /// The child was merged with a neighbour. The result is at index `at`, and may need rebalancing too.
    Joined { at: usize },
}

impl Draft {
    /// Returns the number of nodes that were merged or removed.
    pub(super) fn rebalance(&mut self) -> Result<u64, Error> {
        let mut merged = 0;
        // Start from the root, so that buckets that were changed and then deleted are skipped.
        let mut todo = vec![ROOT];
        while let Some(bucket) = todo.pop() {
            todo.extend(self.buckets[bucket].children.values());
            if self.buckets[bucket].is_changed {
                merged += self.rebalance_bucket(bucket)?;
            }
        }
        Ok(merged)
    }

    fn rebalance_bucket(&mut self, bucket: BucketIndex) -> Result<u64, Error> {
        let Child::Node(mut root) = self.buckets[bucket].root else { return Ok(0) };
        // bbolt's threshold: half of the fill percentage, which is 25 % of a page by default.
        let threshold =
            super::spill::fill_bytes(self.page_size(), self.buckets[bucket].fill_percent) / 2;
        let merged = self.rebalance_children(root, threshold)?;
        // A root branch with a single child is unnecessary: the child becomes the root.
        while self.node(root).kind == Kind::Branch {
            let only = match self.node(root).items.as_slice() {
                [] => {
                    let node = self.node_mut(root);
                    node.kind = Kind::Leaf;
                    node.touch(0);
                    break;
                }
                [item] => item.child(),
                [_, _, ..] => break,
            };
            let Some(child) = only else { break };
            self.drop_page(root);
            self.buckets[bucket].root = child;
            match child {
                Child::Node(node) => root = node,
                Child::Page(_) => break,
            }
        }
        Ok(merged)
    }

    // The recursion is at most `DEPTH_MAX` deep, because opening a path stops there.
    fn rebalance_children(&mut self, parent: NodeIndex, threshold: usize) -> Result<u64, Error> {
        let mut merged = 0;
        for at in 0..self.node(parent).items.len() {
            if let Some(Child::Node(child)) = self.node(parent).items[at].child()
                && self.node(child).kind == Kind::Branch
            {
                merged += self.rebalance_children(child, threshold)?;
            }
        }
        Ok(merged + self.merge_children(parent, threshold)?)
    }

    /// Merges small children of a branch with their neighbours, until none is too small.
    fn merge_children(&mut self, parent: NodeIndex, threshold: usize) -> Result<u64, Error> {
        let mut merged = 0;
        let mut at = 0;
        while at < self.node(parent).items.len() {
            match self.rebalance_child(parent, at, threshold)? {
                Outcome::Stays => at += 1,
                Outcome::IsGone => merged += 1,
                Outcome::Joined { at: joined } => {
                    merged += 1;
                    at = joined;
                    // Children of the merged branch that had no neighbour before have one now.
                    if let Some(Child::Node(child)) = self.node(parent).items[at].child()
                        && self.node(child).kind == Kind::Branch
                    {
                        merged += self.merge_children(child, threshold)?;
                    }
                }
            }
        }
        Ok(merged)
    }

    /// Removes or merges the child at `at` if it has become too small.
    fn rebalance_child(
        &mut self,
        parent: NodeIndex,
        at: usize,
        threshold: usize,
    ) -> Result<Outcome, Error> {
        let Some(Child::Node(child)) = self.node(parent).items[at].child() else {
            return Ok(Outcome::Stays);
        };
        let node = self.node_mut(child);
        // Never leave a branch with a single child, even if another writer made it: bbolt panics when it has to merge that child.
        let has_enough = node.kind == Kind::Leaf || node.items.len() >= 2;
        if !std::mem::take(&mut node.unbalanced) && has_enough {
            return Ok(Outcome::Stays);
        }
        if node.items.is_empty() {
            self.drop_page(child);
            self.remove_child(parent, at);
            return Ok(Outcome::IsGone);
        }
        if has_enough && node.len_bytes() > threshold {
            return Ok(Outcome::Stays);
        }
        if self.node(parent).items.len() < 2 {
            let node = self.node_mut(child);
            // There is no neighbour here. The parent is too small as well and will be merged; then this node is checked again.
            node.unbalanced = true;
            return Ok(Outcome::Stays);
        }
        let (left, right) = if at == 0 { (0, 1) } else { (at - 1, at) };
        let (left_node, right_node) =
            (self.open_child_at(parent, left)?, self.open_child_at(parent, right)?);
        if self.node(left_node).kind != self.node(right_node).kind {
            let page =
                self.node(right_node).origin.or(self.node(left_node).origin).map(|o| o.run.start);
            let what = "neighbours in a tree are of different kinds";
            return Err(self.corrupt(Damage::new(page.unwrap_or(crate::page::PageId(0)), what)));
        }
        let neighbour = if at == 0 { right_node } else { left_node };
        if has_enough && self.node(neighbour).len_bytes() >= LARGE_NODE_PAGES * self.page_size() {
            // Merging would write large values again, only to save part of a page.
            return Ok(Outcome::Stays);
        }
        let mut moved = std::mem::take(&mut self.node_mut(right_node).items);
        self.node_mut(left_node).items.append(&mut moved);
        self.drop_page(right_node);
        self.remove_child(parent, right);
        Ok(Outcome::Joined { at: left })
    }

    fn open_child_at(&mut self, parent: NodeIndex, at: usize) -> Result<NodeIndex, Error> {
        let Some(child) = self.node(parent).items.get(at).and_then(Item::child) else {
            return Err(
                self.corrupt(Damage::new(crate::page::PageId(0), "branch without children"))
            );
        };
        let node = self.open_child(child)?;
        self.node_mut(parent).items[at].content = Content::Child(Child::Node(node));
        Ok(node)
    }

    fn remove_child(&mut self, parent: NodeIndex, at: usize) {
        let node = self.node_mut(parent);
        node.items.remove(at);
        node.touch(at);
        node.unbalanced = true;
    }

    /// Frees the page that a node was read from.
    pub(super) fn drop_page(&mut self, node: NodeIndex) {
        if let Some(origin) = self.node_mut(node).origin.take() {
            self.freed.push(origin.run);
        }
    }
}
