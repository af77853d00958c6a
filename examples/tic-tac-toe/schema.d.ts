// Written by `nun-db types` from the rules and the functions. Do not edit it.

export interface Schema {
  keys: {
    "games/{room}/game": {
      input: { round: number; turn: "X" | "O"; cells: Array<"X" | "O" | null>; result?: "X" | "O" | "draw"; line?: Array<number> };
      value: { round: number; turn: "X" | "O"; cells: Array<"X" | "O" | null>; result?: "X" | "O" | "draw"; line?: Array<number> };
      order_by: never;
      where: never;
    };
    "games/{room}/seats/{mark}/{user}": {
      input: string;
      value: string;
      order_by: never;
      where: never;
    };
    "games/{room}/people/{user}/{tab}": {
      input: true;
      value: true;
      order_by: never;
      where: never;
    };
  };
  functions: {
    move: {
      args: { room: string; cell: number };
      returns: null;
    };
    play_again: {
      args: { room: string };
      returns: null;
    };
  };
}
