//! Strongly connected components of graphs (Tarjan, without recursion).

/// The components of a graph over `0..count`, in reverse topological order.
pub fn components<S>(count: usize, successors: impl Fn(usize) -> S) -> Vec<Vec<u32>>
where
    S: Iterator<Item = u32>,
{
    let mut tarjan = Tarjan {
        number: vec![0; count],
        low: vec![0; count],
        open: vec![false; count],
        stack: Vec::new(),
        next: 1,
        found: Vec::new(),
    };
    for root in 0..count {
        if tarjan.number[root] == 0 {
            tarjan.visit(root, &successors);
        }
    }
    tarjan.found
}

/// The number of each node's component.
pub fn numbers(count: usize, components: &[Vec<u32>]) -> Vec<u32> {
    let mut of = vec![0; count];
    for (number, component) in (0u32..).zip(components) {
        for &node in component {
            of[node as usize] = number;
        }
    }
    of
}

struct Tarjan {
    number: Vec<u32>,
    low: Vec<u32>,
    open: Vec<bool>,
    stack: Vec<u32>,
    next: u32,
    found: Vec<Vec<u32>>,
}

impl Tarjan {
    fn visit<S>(&mut self, root: usize, successors: &impl Fn(usize) -> S)
    where
        S: Iterator<Item = u32>,
    {
        self.enter(root);
        let mut frames = vec![(root, successors(root))];
        while let Some((node, rest)) = frames.last_mut() {
            let node = *node;
            if let Some(next) = rest.next() {
                let next = next as usize;
                if self.number[next] == 0 {
                    self.enter(next);
                    frames.push((next, successors(next)));
                } else if self.open[next] {
                    self.low[node] = self.low[node].min(self.number[next]);
                }
                continue;
            }
            frames.pop();
            if let Some((parent, _)) = frames.last() {
                self.low[*parent] = self.low[*parent].min(self.low[node]);
            }
            if self.low[node] == self.number[node] {
                self.close(node);
            }
        }
    }

    fn enter(&mut self, node: usize) {
        self.number[node] = self.next;
        self.low[node] = self.next;
        self.next += 1;
        self.open[node] = true;
        self.stack.push(u32::try_from(node).unwrap_or(u32::MAX));
    }

    fn close(&mut self, root: usize) {
        let mut component = Vec::new();
        while let Some(node) = self.stack.pop() {
            self.open[node as usize] = false;
            component.push(node);
            if node as usize == root {
                break;
            }
        }
        self.found.push(component);
    }
}
