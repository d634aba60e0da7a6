// Mistakes for which V8 throws a TypeError, each with another message.

export const bugs = {
  read: ({ missing }) => missing.price,
  set: ({ empty }) => (empty.price = 1),
  destructure: ({ missing }) => {
    const { price } = missing;
    return price;
  },
  call: (order) => order.total(),
  "call-result": (order) => new Map(order.items).total(),
  spread: (order) => [...order],
  collect: ({ count }) => new Set(count),
};

export const order = { empty: null, count: 5, items: [] };
